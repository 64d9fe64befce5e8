package flow

import (
	"iter"
	"net/netip"
	"slices"
	"time"
)

// MergeWindow is the period during which repeats of a record are merged. The first record is stored immediately. Its
// repeats are stored as one record when the period ends.
const MergeWindow = 5 * time.Second

// The sizeOf constants estimate memory use in bytes, including each item's share of the Ring's indexes.
const (
	sizeOfRecord   = 1000
	sizeOfOwner    = 256
	sizeOfDecision = 192
	sizeOfLabel    = 64
	// maxRepeatGroups limits the distinct flows whose repeats are being merged. Repeats of further flows are stored
	// individually.
	maxRepeatGroups   = 2048
	sizeOfRepeatGroup = 1024
)

// Ring stores the newest records within a memory limit. Each record has a position, counted from the first record ever
// added. It is not safe for concurrent use.
type Ring struct {
	maxBytes, usedBytes int
	records             []*Record
	// number of records evicted so far, and therefore the position of records[0]
	evictedCount    uint64
	refCounts       map[sharedValue]int // number of stored records that point to each sharedValue
	repeatGroups    map[repeatKey]*pendingRepeats
	openConnections map[connectionKey]*Record
}

// repeatKey holds the fields that must be equal for records to be merged.
type repeatKey struct {
	direction                     Direction // the side of the connection that was recorded: egress or ingress
	verdict, policyVerdict        Verdict
	protocol                      string
	source                        netip.Addr
	destination, service          netip.AddrPort
	stray                         Stray
	resetCause                    string
	domain, aliases, otherDomains string
	domainExpired                 bool
	decision                      *Decision
	audit                         *Audit
	gateway                       *Gateway
}

// pendingRepeats accumulates the repeats of a stored record until its window ends.
type pendingRepeats struct {
	windowEnd time.Time
	merged    *Record // the merged repeats, or nil if there are none yet
}

// NewRing returns a Ring that uses at most the given number of bytes.
func NewRing(bytes int) *Ring {
	return &Ring{
		maxBytes: bytes - maxRepeatGroups*sizeOfRepeatGroup, refCounts: map[sharedValue]int{}, repeatGroups: map[repeatKey]*pendingRepeats{}, openConnections: map[connectionKey]*Record{},
	}
}

// Add stores the record of one connection or packet, or merges it if it repeats a recent one.
func (r *Ring) Add(x Record) { r.AddRepeated(x, 1) }

// AddRepeated is like n calls of Add.
func (r *Ring) AddRepeated(x Record, n uint64) {
	g := repeatKey{x.Direction, x.Verdict, x.PolicyVerdict, x.Protocol, x.Source.Address, netip.AddrPortFrom(x.Destination.Address, x.Destination.Port), x.Service, x.Stray, x.ResetCause, x.Destination.Domain, x.Destination.Aliases, x.Destination.OtherDomains, x.Destination.DomainExpired, x.Decision, x.Audit, x.EgressGateway}
	x.Count = 1
	for ; n > 0; n-- {
		before := r.repeatGroups[g]
		if before != nil && x.Time.Before(before.windowEnd) {
			before.add(x, n)
			return
		}
		r.addFirst(g, before, x)
	}
}

// addFirst stores a record, and starts a window for its repeats. before has the repeats of an ended window, or is nil.
func (r *Ring) addFirst(g repeatKey, before *pendingRepeats, x Record) {
	if before != nil && before.merged != nil {
		r.push(before.merged)
	}
	if before != nil || len(r.repeatGroups) < maxRepeatGroups {
		r.repeatGroups[g] = &pendingRepeats{windowEnd: x.Time.Add(MergeWindow)}
	}
	r.push(&x)
	if x.Verdict == Allowed {
		r.openConnections[x.connectionKey()] = &x
	}
}

// connectionKey identifies one direction of a connection, in order to find its record when the connection ends.
type connectionKey struct {
	direction                    Direction
	protocol                     string
	source, destination, service netip.AddrPort
}

func (r *Record) connectionKey() connectionKey {
	return connectionKey{
		r.Direction, r.Protocol, netip.AddrPortFrom(r.Source.Address, r.Source.Port), netip.AddrPortFrom(r.Destination.Address, r.Destination.Port), r.Service,
	}
}

// SetFinalStats attaches the final statistics from the conntrack destroy event e to the connection's record for the
// given direction. It does nothing if the record is no longer stored.
func (r *Ring) SetFinalStats(direction Direction, e ConntrackEvent) {
	name := connectionKey{direction, e.ProtocolName(), e.Source, e.Destination, e.Service}
	x := r.openConnections[name]
	if x == nil {
		return
	}
	delete(r.openConnections, name)
	stats := *e.FinalStats
	stats.Duration = e.At.Sub(x.Time)
	x.FinalStats = &stats
}

func (r *pendingRepeats) add(x Record, n uint64) {
	if r.merged == nil {
		first := x
		first.Count = n
		r.merged = &first
		return
	}
	r.merged.Time = x.Time
	r.merged.Count += n
}

// FlushDue stores the merged repeats of every flow whose merge window has ended. It reports whether any windows are
// still open, in which case the caller must call FlushDue again later.
func (r *Ring) FlushDue(now time.Time) bool {
	for g, repeats := range r.repeatGroups {
		switch {
		case now.Before(repeats.windowEnd):
		case repeats.merged == nil:
			delete(r.repeatGroups, g)
		default:
			r.push(repeats.merged)
			r.repeatGroups[g] = &pendingRepeats{windowEnd: now.Add(MergeWindow)}
		}
	}
	return len(r.repeatGroups) > 0
}

// Flush stores all merged repeats now, so that a reader sees them before their windows end.
func (r *Ring) Flush() {
	for _, repeats := range r.repeatGroups {
		if repeats.merged != nil {
			r.push(repeats.merged)
			repeats.merged = nil
		}
	}
}

// AddLoss stores a loss record, which tells readers how many records are missing.
func (r *Ring) AddLoss(missing Record) { r.push(&missing) }

// push appends a record, and drops the oldest ones until the ring is within its limit.
func (r *Ring) push(x *Record) {
	r.records = append(r.records, x)
	r.usedBytes += sizeOfRecord + x.Destination.sizeOfNames()
	for _, p := range x.sharedValues() {
		if p == nil {
			continue
		}
		if r.refCounts[p]++; r.refCounts[p] == 1 {
			r.usedBytes += p.size()
		}
	}
	for r.usedBytes > r.maxBytes && len(r.records) > 0 {
		r.dropOldest()
	}
}

func (r *Ring) dropOldest() {
	x := r.records[0]
	r.records[0] = nil
	r.records = r.records[1:]
	r.evictedCount++
	r.usedBytes -= sizeOfRecord + x.Destination.sizeOfNames()
	for _, p := range x.sharedValues() {
		if p == nil {
			continue
		}
		if r.refCounts[p]--; r.refCounts[p] == 0 {
			delete(r.refCounts, p)
			r.usedBytes -= p.size()
		}
	}
	if name := x.connectionKey(); r.openConnections[name] == x {
		delete(r.openConnections, name)
	}
}

// sharedValue is a value that several records may point to, and whose size counts toward the memory limit only once.
type sharedValue interface{ size() int }

// sharedValues returns the record's pointers to the endpoints' owners, the decision, the audit verdict and the egress
// gateway. Missing values are nil.
func (r *Record) sharedValues() (all [5]sharedValue) {
	for i, o := range []*Owner{r.Source.Owner, r.Destination.Owner} {
		if o != nil {
			all[i] = o
		}
	}
	if r.Decision != nil {
		all[2] = r.Decision
	}
	if r.Audit != nil {
		all[3] = r.Audit
	}
	if r.EgressGateway != nil {
		all[4] = r.EgressGateway
	}
	return all
}

func (e Endpoint) sizeOfNames() int { return len(e.Domain) + len(e.Aliases) + len(e.OtherDomains) }

func (g *Gateway) size() int { return sizeOfOwner + len(g.Name) + len(g.Node) }

func (o *Owner) size() int {
	n := sizeOfOwner + len(o.Namespace) + len(o.Pod) + len(o.Workload) + len(o.Node)
	for k, v := range o.Labels {
		n += sizeOfLabel + len(k) + len(v)
	}
	return n
}

func (d *Decision) size() int {
	n := sizeOfDecision + len(d.Policy) + len(d.Reason)
	for _, p := range d.IsolatedBy {
		n += sizeOfLabel + len(p)
	}
	return n
}

// RecordsFrom returns the records from the given position on, the position after them, and the number of requested
// records that were already dropped.
func (r *Ring) RecordsFrom(position uint64) (records []Record, next, missed uint64) {
	if position < r.evictedCount {
		missed, position = r.evictedCount-position, r.evictedCount
	}
	from := min(int(position-r.evictedCount), len(r.records))
	records = slices.Grow(records, len(r.records)-from)
	for _, x := range r.records[from:] {
		records = append(records, *x)
	}
	return records, r.evictedCount + uint64(len(r.records)), missed
}

// All iterates over the stored records, oldest first. The caller must not modify them.
func (r *Ring) All() iter.Seq[*Record] { return slices.Values(r.records) }

// PositionOfLast returns the position at which a reader must start in order to get the newest n matching records. If
// fewer than n match, it returns the position of the oldest record.
func (r *Ring) PositionOfLast(n int, matches func(*Record) bool) uint64 {
	for i := len(r.records) - 1; i >= 0; i-- {
		if n == 0 {
			return r.evictedCount + uint64(i) + 1
		}
		if matches(r.records[i]) {
			n--
		}
	}
	return r.evictedCount
}

// OldestTime returns the time of the oldest record, or zero if there is none.
func (r *Ring) OldestTime() time.Time {
	if len(r.records) == 0 {
		return time.Time{}
	}
	return r.records[0].Time
}

// OldestPosition returns the position of the oldest record.
func (r *Ring) OldestPosition() uint64 { return r.evictedCount }
