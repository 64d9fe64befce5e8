package conntrack

import (
	"container/heap"
	"time"
)

// EvictionSelector chooses the entries to evict during a scan of the conntrack table. For each owner (a pod IP and its
// role), it picks at most the number of entries that a ScanResult specifies. T is the type of the caller's key for an
// entry.
type EvictionSelector[T any] struct {
	counter *EntryCounter
	heaps   map[Owner]*candidateHeap[T]
}

// NewEvictionSelector returns an empty EvictionSelector, which picks the conntrack entries to evict from those passed
// to Offer. result.Evictions specifies how many entries to pick for each owner. result must come from c.Evaluate.
func NewEvictionSelector[T any](c *EntryCounter, result ScanResult) *EvictionSelector[T] {
	s := &EvictionSelector[T]{counter: c, heaps: make(map[Owner]*candidateHeap[T], len(result.Evictions))}
	for h, n := range result.Evictions {
		if n > 0 {
			s.heaps[h] = &candidateHeap[T]{maxLen: n}
		}
	}
	return s
}

// Offer considers c for eviction. The callback key builds the entry's key, and is called only if c is among the best
// candidates so far.
func (s *EvictionSelector[T]) Offer(c Connection, key func() T) {
	h, ok := s.counter.addresses.ownerOf(c)
	if !ok {
		return
	}
	r := s.heaps[h]
	if r == nil {
		return
	}
	rank := evictionRank{c.isExpendable(), s.counter.maxTimeout[c.Class] - c.Timeout}
	if c.Offloaded {
		rank.idleTime = 0
	}
	if len(r.candidates) < r.maxLen {
		heap.Push(r, evictionCandidate[T]{rank, key()})
		return
	}
	if r.candidates[0].rank.less(rank) {
		r.candidates[0] = evictionCandidate[T]{rank, key()}
		heap.Fix(r, 0)
	}
}

// Selected returns the keys of the entries to evict.
func (s *EvictionSelector[T]) Selected() []T {
	var out []T
	for _, r := range s.heaps {
		for _, x := range r.candidates {
			out = append(out, x.key)
		}
	}
	return out
}

// evictionRank orders connections by how suitable they are for eviction. Expendable (closing or unanswered) connections
// rank highest, followed by the connections that have been idle longest.
type evictionRank struct {
	expendable bool
	idleTime   time.Duration
}

// less reports whether r is a worse candidate for eviction than other.
func (r evictionRank) less(other evictionRank) bool {
	if r.expendable != other.expendable {
		return other.expendable
	}
	return r.idleTime < other.idleTime
}

type evictionCandidate[T any] struct {
	rank evictionRank
	key  T
}

// candidateHeap is a min-heap of one owner's eviction candidates. The root is the least suitable candidate, so it is
// the first to be replaced when a better candidate is offered.
type candidateHeap[T any] struct {
	maxLen     int
	candidates []evictionCandidate[T]
}

func (h *candidateHeap[T]) Len() int { return len(h.candidates) }
func (h *candidateHeap[T]) Less(i, j int) bool {
	return h.candidates[i].rank.less(h.candidates[j].rank)
}
func (h *candidateHeap[T]) Swap(i, j int) {
	h.candidates[i], h.candidates[j] = h.candidates[j], h.candidates[i]
}
func (h *candidateHeap[T]) Push(x any) { h.candidates = append(h.candidates, x.(evictionCandidate[T])) }

// Pop implements heap.Interface. It is never called.
func (h *candidateHeap[T]) Pop() any {
	last := h.candidates[len(h.candidates)-1]
	h.candidates = h.candidates[:len(h.candidates)-1]
	return last
}
