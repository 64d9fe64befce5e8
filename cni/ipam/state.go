package ipam

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/cni"
)

// The values of journalEntry.Op.
const (
	opHeader         = "kith-ipam"
	opPutAttachment  = "put"
	opCommit         = "commit"
	opFreeAttachment = "free"
	opQueueFreed     = "queue"
)

// journalEntry is one line of the journal.
type journalEntry struct {
	Op         string
	Version    int
	Attachment *cni.Attachment
	Key        *cni.Key
	// Addresses lists freed IPs for opQueueFreed, least recently freed first.
	Addresses []netip.Addr
	// Time is when the entry's IPs were allocated or freed. It is zero if that is unknown or long ago.
	Time time.Time
	// Holds, if not nil, replaces all holds. It is part of opQueueFreed, because version 1 allows no new operation.
	Holds []hold
}

// allocationState is the result of replaying the journal. Each entry is validated before it is applied.
type allocationState struct {
	records        map[cni.Key]cni.Attachment
	keyByInterface map[string]cni.Key
	keyByIP        map[netip.Addr]cni.Key
	freed          freedQueue
	// recentlyFreed has the time of release of each IP that was freed since recentUseWindow before the last allocation.
	recentlyFreed map[netip.Addr]time.Time
	holds         []hold
}

func newState() *allocationState {
	return &allocationState{
		records:        map[cni.Key]cni.Attachment{},
		keyByInterface: map[string]cni.Key{},
		keyByIP:        map[netip.Addr]cni.Key{},
		freed:          freedQueue{members: map[netip.Addr]bool{}},
		recentlyFreed:  map[netip.Addr]time.Time{},
	}
}

func (st *allocationState) validate(e journalEntry) error {
	switch e.Op {
	case opPutAttachment:
		return st.validatePut(e.Attachment)
	case opCommit, opFreeAttachment:
		if e.Key == nil {
			return fmt.Errorf("%s without a key", e.Op)
		}
		if _, ok := st.records[*e.Key]; !ok {
			return fmt.Errorf("%s of %s: no such attachment", e.Op, e.Key)
		}
		return nil
	case opQueueFreed:
		for _, addr := range e.Addresses {
			if err := st.validateFreedIP(addr); err != nil {
				return err
			}
		}
		return nil
	default:
		return fmt.Errorf("unknown operation %q", e.Op)
	}
}

func (st *allocationState) validatePut(a *cni.Attachment) error {
	if a == nil || a.Validate() != nil {
		return fmt.Errorf("put without a valid attachment")
	}
	if _, ok := st.records[a.Key]; ok {
		return fmt.Errorf("put of %s: the attachment already exists", a.Key)
	}
	if other, ok := st.keyByInterface[a.HostInterface]; ok {
		return fmt.Errorf("put of %s: interface %s belongs to %s", a.Key, a.HostInterface, other)
	}
	for i, addr := range a.Addresses {
		if other, ok := st.keyByIP[addr]; ok {
			return fmt.Errorf("put of %s: address %s is in use by %s", a.Key, addr, other)
		}
		if !addr.IsValid() || slices.Contains(a.Addresses[:i], addr) {
			return fmt.Errorf("put of %s: address %s is invalid or duplicated", a.Key, addr)
		}
	}
	return nil
}

func (st *allocationState) validateFreedIP(addr netip.Addr) error {
	if other, ok := st.keyByIP[addr]; ok {
		return fmt.Errorf("free address %s is in use by %s", addr, other)
	}
	if !addr.IsValid() || st.freed.members[addr] {
		return fmt.Errorf("free address %s is invalid or duplicated", addr)
	}
	return nil
}

// apply updates the state with an entry that has passed validate.
func (st *allocationState) apply(e journalEntry) {
	switch e.Op {
	case opPutAttachment:
		st.put(*e.Attachment)
		if !e.Time.IsZero() {
			// The difference is negative if the clock went back before a restart.
			maps.DeleteFunc(st.recentlyFreed, func(_ netip.Addr, at time.Time) bool { return e.Time.Sub(at).Abs() > recentUseWindow })
		}
	case opCommit:
		a := st.records[*e.Key]
		a.Complete = true
		st.records[*e.Key] = a
	case opFreeAttachment:
		a := st.records[*e.Key]
		delete(st.records, *e.Key)
		delete(st.keyByInterface, a.HostInterface)
		for _, addr := range a.Addresses {
			delete(st.keyByIP, addr)
			st.free(addr, e.Time)
		}
	case opQueueFreed:
		for _, addr := range e.Addresses {
			st.free(addr, e.Time)
		}
		if e.Holds != nil {
			st.holds = e.Holds
		}
	}
}

func (st *allocationState) free(addr netip.Addr, at time.Time) {
	st.freed.push(addr)
	if !at.IsZero() {
		st.recentlyFreed[addr] = at
	}
}

func (st *allocationState) put(a cni.Attachment) {
	st.records[a.Key] = a
	st.keyByInterface[a.HostInterface] = a.Key
	for _, addr := range a.Addresses {
		st.keyByIP[addr] = a.Key
		st.freed.remove(addr)
		delete(st.recentlyFreed, addr)
	}
}

func (st *allocationState) list() []cni.Attachment {
	all := make([]cni.Attachment, 0, len(st.records))
	for _, a := range st.records {
		a.Addresses = slices.Clone(a.Addresses)
		all = append(all, a)
	}
	slices.SortFunc(all, func(a, b cni.Attachment) int { return compareKeys(a.Key, b.Key) })
	return all
}

// wasAllocated reports whether addr is in use or in the queue of freed IPs.
func (st *allocationState) wasAllocated(addr netip.Addr) bool {
	_, used := st.keyByIP[addr]
	return used || st.freed.members[addr]
}

// freedQueue holds freed IPs, least recently freed first.
type freedQueue struct {
	order   []netip.Addr
	members map[netip.Addr]bool
}

func (q *freedQueue) push(addr netip.Addr) {
	if !q.members[addr] {
		q.order = append(q.order, addr)
		q.members[addr] = true
	}
}

func (q *freedQueue) remove(addr netip.Addr) {
	if q.members[addr] {
		delete(q.members, addr)
		i := slices.Index(q.order, addr)
		q.order = slices.Delete(q.order, i, i+1)
	}
}
