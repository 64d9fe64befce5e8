package conntrack

import (
	"container/heap"
	"time"
)

// Selection chooses the entries to evict during a scan of the conntrack table. For each owner (a pod IP and its role),
// it picks at most the number of entries that a Judgement specifies. T is the type of the caller's key for an entry.
type Selection[T any] struct {
	census *Census
	heaps  map[Holder]*candidateHeap[T]
}

// Select returns an empty Selection, which picks the conntrack entries to evict from those passed to Offer. j.End
// specifies how many entries to pick for each owner. j must be the result of c.Judge.
func Select[T any](c *Census, j Judgement) *Selection[T] {
	s := &Selection[T]{census: c, heaps: make(map[Holder]*candidateHeap[T], len(j.End))}
	for h, n := range j.End {
		if n > 0 {
			s.heaps[h] = &candidateHeap[T]{maxLen: n}
		}
	}
	return s
}

// Offer considers c for eviction. The callback name builds the entry's key, and is called only if c is among the best
// candidates so far.
func (s *Selection[T]) Offer(c Connection, name func() T) {
	h, ok := s.census.addresses.Holder(c)
	if !ok {
		return
	}
	r := s.heaps[h]
	if r == nil {
		return
	}
	rank := evictionRank{c.isExpendable(), s.census.maxTimeout[c.Class] - c.Rest}
	if c.Offloaded {
		rank.idleTime = 0
	}
	if len(r.candidates) < r.maxLen {
		heap.Push(r, evictionCandidate[T]{rank, name()})
		return
	}
	if r.candidates[0].rank.less(rank) {
		r.candidates[0] = evictionCandidate[T]{rank, name()}
		heap.Fix(r, 0)
	}
}

// Picked returns the keys of the entries to evict.
func (s *Selection[T]) Picked() []T {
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
