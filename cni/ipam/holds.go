package ipam

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// recentUseWindow is how long a freed IP still becomes part of a new hold. It covers the time until a node's silence is
// noticed, and the time by which that node may have lagged before. A longer period would hold every IP of a node whose
// pods change quickly, and so prefer none.
const recentUseWindow = 20 * time.Second

// hold lists the IPs that were in use when some nodes fell silent. Those nodes keep their last rules, which give each
// of the IPs the access of its pod at that time. They know no other IP of this node. The type is part
// of the journal's format.
//
// A hold also has the IPs that were freed since recentUseWindow before the last allocation. Each silence has its own
// hold, so a dead Node's hold does not grow. If only held IPs are free, a pod gets the least recently freed one. A
// starting agent counts each node as silent until that node responds.
type hold struct {
	Nodes []string     `json:"nodes"`
	IPs   []netip.Addr `json:"ips"`
}

// SetUnsyncedNodesFunc sets a function that returns the names of the nodes that do not follow the changes of pod IPs
// now. The IPs that were in use when such a node fell silent are allocated only if no other IP is free. The function
// must not call the store.
func (s *Store) SetUnsyncedNodesFunc(unsyncedNodes func() []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsyncedNodes = unsyncedNodes
}

// UpdateHolds must be called when a silent node returns, so that its next silence gets a new hold. A node that falls
// silent needs no call, because Allocate updates the holds before it forgets a recently used IP.
func (s *Store) UpdateHolds() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.updateHolds()
}

func (s *Store) updateHolds() error {
	if s.unsyncedNodes == nil {
		return nil
	}
	withoutHold := map[string]bool{}
	for _, node := range s.unsyncedNodes() {
		withoutHold[node] = true
	}
	holds, changed := []hold{}, false
	for _, h := range s.state.holds {
		stillUnsynced := slices.DeleteFunc(slices.Clone(h.Nodes), func(node string) bool { return !withoutHold[node] })
		changed = changed || len(stillUnsynced) < len(h.Nodes)
		for _, node := range stillUnsynced {
			delete(withoutHold, node)
		}
		if len(stillUnsynced) > 0 {
			holds = append(holds, hold{Nodes: stillUnsynced, IPs: h.IPs})
		}
	}
	if len(withoutHold) > 0 {
		used := slices.AppendSeq(slices.Collect(maps.Keys(s.state.recentlyFreed)), maps.Keys(s.state.keyByIP))
		holds = append(holds, hold{Nodes: slices.Sorted(maps.Keys(withoutHold)), IPs: used})
	} else if !changed {
		return nil
	}
	return s.appendEntry(journalEntry{Op: opQueueFreed, Holds: holds})
}

// entryTime returns the time for a new journal entry. Only a store with holds needs it.
func (s *Store) entryTime() time.Time {
	if s.unsyncedNodes == nil {
		return time.Time{}
	}
	return time.Now()
}

// nextIPWithHolds is like nextIP, but returns a held IP only if no other is free.
func (f *familyPool) nextIPWithHolds(st *allocationState, skip []netip.Addr) (netip.Addr, bool) {
	avoided := slices.Clone(skip)
	for _, h := range st.holds {
		avoided = append(avoided, h.IPs...)
	}
	if ip, ok := f.nextIP(st, avoided); ok {
		return ip, true
	}
	return f.nextIP(st, skip)
}
