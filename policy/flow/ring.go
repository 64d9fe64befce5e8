package flow

import (
	"net/netip"
	"time"
)

// Window is the period in which repeats of a record are merged. The first record is stored at once, and its repeats as
// one record when the period ends.
const Window = 5 * time.Second

// Estimated memory use in bytes, including the Ring's indexes.
const (
	sizeOfRecord = 900
	sizeOfWho    = 256
	sizeOfWhy    = 192
	sizeOfLabel  = 64
	// maxRepeatGroups limits the distinct flows whose repeats are being merged. Repeats of further flows are stored
	// individually.
	mostGroups  = 2048
	sizeOfGroup = 1024
)

// Ring stores the newest records within a memory limit. Each record has a position, counted from the first record ever
// added. It is not safe for concurrent use.
type Ring struct {
	most, used int
	all        []*Record
	gone       uint64       // number of records dropped so far, which is the position of records[0]
	shared     map[part]int // number of records that refer to each shared part
	groups     map[group]*repeats
	open       map[opened]*Record
}

// repeatKey holds the fields that must be equal for records to be merged.
type group struct {
	end                End
	verdict, specified Verdict
	protocol           string
	source             netip.Addr
	destination        netip.AddrPort
	domain             string
	why                *Why
	audit              *Audit
}

// pendingRepeats accumulates the repeats of a stored record until its window ends.
type repeats struct {
	until time.Time
	again *Record // the merged repeats, or nil if there are none yet
}

// NewRing returns a Ring that uses at most the given number of bytes.
func NewRing(bytes int) *Ring {
	return &Ring{
		most: bytes - mostGroups*sizeOfGroup, shared: map[part]int{}, groups: map[group]*repeats{}, open: map[opened]*Record{},
	}
}

// Add stores the record of one connection or packet, or merges it if it repeats a recent one.
func (r *Ring) Add(x Record) {
	x.Count = 1
	g := group{x.End, x.Verdict, x.Specified, x.Protocol, x.Source.Address, netip.AddrPortFrom(x.Destination.Address, x.Destination.Port), x.Destination.Domain, x.Why, x.Audit}
	before := r.groups[g]
	if before != nil && x.Time.Before(before.until) {
		before.add(x)
		return
	}
	if before != nil && before.again != nil {
		r.push(before.again)
	}
	if before != nil || len(r.groups) < mostGroups {
		r.groups[g] = &repeats{until: x.Time.Add(Window)}
	}
	first := x
	r.push(&first)
	if x.Verdict == Allowed {
		r.open[x.opened()] = &first
	}
}

// connectionKey identifies one direction of a connection, in order to find its record when the connection ends.
type opened struct {
	end                          End
	protocol                     string
	source, destination, service netip.AddrPort
}

func (r *Record) opened() opened {
	return opened{
		r.End, r.Protocol, netip.AddrPortFrom(r.Source.Address, r.Source.Port), netip.AddrPortFrom(r.Destination.Address, r.Destination.Port), r.Service,
	}
}

// End attaches the statistics in e to the connection's record for the given direction, if it is still stored.
func (r *Ring) End(at End, e Event) {
	name := opened{at, e.Name(), e.Source, e.Destination, e.Service}
	x := r.open[name]
	if x == nil {
		return
	}
	delete(r.open, name)
	ending := *e.Ending
	ending.Duration = e.At.Sub(x.Time)
	x.Ending = &ending
}

func (s *repeats) add(x Record) {
	if s.again == nil {
		first := x
		s.again = &first
		return
	}
	s.again.Time = x.Time
	s.again.Count++
}

// Settle stores the merged repeats whose window has ended. It reports whether any windows remain open, so that it must
// be called again.
func (r *Ring) Settle(now time.Time) bool {
	for g, some := range r.groups {
		switch {
		case now.Before(some.until):
		case some.again == nil:
			delete(r.groups, g)
		default:
			r.push(some.again)
			r.groups[g] = &repeats{until: now.Add(Window)}
		}
	}
	return len(r.groups) > 0
}

// Flush stores all merged repeats now, so that a reader sees them before their windows end.
func (r *Ring) Flush() {
	for _, some := range r.groups {
		if some.again != nil {
			r.push(some.again)
			some.again = nil
		}
	}
}

// Lose stores a record that reports missing records.
func (r *Ring) Lose(missing Record) { r.push(&missing) }

// push appends a record, and drops the oldest ones until the ring is within its limit.
func (r *Ring) push(x *Record) {
	r.all = append(r.all, x)
	r.used += sizeOfRecord + len(x.Destination.Domain)
	for _, p := range x.parts() {
		if p == nil {
			continue
		}
		if r.shared[p]++; r.shared[p] == 1 {
			r.used += p.size()
		}
	}
	for r.used > r.most && len(r.all) > 0 {
		r.drop()
	}
}

func (r *Ring) drop() {
	x := r.all[0]
	r.all[0] = nil
	r.all = r.all[1:]
	r.gone++
	r.used -= sizeOfRecord + len(x.Destination.Domain)
	for _, p := range x.parts() {
		if p == nil {
			continue
		}
		if r.shared[p]--; r.shared[p] == 0 {
			delete(r.shared, p)
			r.used -= p.size()
		}
	}
	if name := x.opened(); r.open[name] == x {
		delete(r.open, name)
	}
}

// sharedPart is a value that several records may point to, and whose size is counted only once.
type part interface{ size() int }

// sharedParts returns the record's Who, Why and Audit values. Missing ones are nil.
func (r *Record) parts() (all [4]part) {
	for i, w := range []*Who{r.Source.Who, r.Destination.Who} {
		if w != nil {
			all[i] = w
		}
	}
	if r.Why != nil {
		all[2] = r.Why
	}
	if r.Audit != nil {
		all[3] = r.Audit
	}
	return all
}

func (w *Who) size() int {
	n := sizeOfWho + len(w.Namespace) + len(w.Pod) + len(w.Workload) + len(w.Node)
	for k, v := range w.Labels {
		n += sizeOfLabel + len(k) + len(v)
	}
	return n
}

func (w *Why) size() int {
	n := sizeOfWhy + len(w.Policy) + len(w.Reason)
	for _, p := range w.IsolatedBy {
		n += sizeOfLabel + len(p)
	}
	return n
}

// After returns the records from the given position on, the position after them, and the number of requested records
// that were already dropped.
func (r *Ring) After(place uint64) (some []Record, next, missed uint64) {
	if place < r.gone {
		missed, place = r.gone-place, r.gone
	}
	from := min(int(place-r.gone), len(r.all))
	for _, x := range r.all[from:] {
		some = append(some, *x)
	}
	return some, r.gone + uint64(len(r.all)), missed
}

// Back returns the position from which the newest n matching records follow. If fewer match, it returns the oldest
// position.
func (r *Ring) Back(n int, matches func(*Record) bool) uint64 {
	for i := len(r.all) - 1; i >= 0; i-- {
		if n == 0 {
			return r.gone + uint64(i) + 1
		}
		if matches(r.all[i]) {
			n--
		}
	}
	return r.gone
}

// Oldest returns the position of the oldest record.
func (r *Ring) Oldest() uint64 { return r.gone }
