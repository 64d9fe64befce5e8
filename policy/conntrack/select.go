package conntrack

import (
	"container/heap"
	"time"
)

// Selection chooses the entries to evict during a scan of the table, up to each owner's number in a Judgement. T is the
// caller's key for an entry.
type Selection[T any] struct {
	census *Census
	heaps  map[Holder]*ranking[T]
}

// Select returns an empty Selection for the evictions in j, which must come from c.
func Select[T any](c *Census, j Judgement) *Selection[T] {
	s := &Selection[T]{census: c, heaps: make(map[Holder]*ranking[T], len(j.End))}
	for h, n := range j.End {
		if n > 0 {
			s.heaps[h] = &ranking[T]{most: n}
		}
	}
	return s
}

// Offer considers c for eviction. It calls name only if c is among the best candidates so far.
func (s *Selection[T]) Offer(c Connection, name func() T) {
	h, ok := s.census.addresses.Holder(c)
	if !ok {
		return
	}
	r := s.heaps[h]
	if r == nil {
		return
	}
	rank := rank{c.ends(), s.census.longest[c.Class] - c.Rest}
	if c.Offloaded {
		rank.silent = 0
	}
	if len(r.all) < r.most {
		heap.Push(r, ranked[T]{rank, name()})
		return
	}
	if r.all[0].rank.before(rank) {
		r.all[0] = ranked[T]{rank, name()}
		heap.Fix(r, 0)
	}
}

// Picked returns the keys of the entries to evict.
func (s *Selection[T]) Picked() []T {
	var out []T
	for _, r := range s.heaps {
		for _, x := range r.all {
			out = append(out, x.name)
		}
	}
	return out
}

// evictionRank orders connections by how little their eviction harms: expendable ones rank highest, then the longest
// idle.
type rank struct {
	ends   bool
	silent time.Duration
}

// less reports whether r is a worse candidate for eviction than other.
func (r rank) before(other rank) bool {
	if r.ends != other.ends {
		return other.ends
	}
	return r.silent < other.silent
}

type ranked[T any] struct {
	rank rank
	name T
}

// candidateHeap is a min-heap of one owner's eviction candidates. Its root is the worst candidate, which is replaced
// first.
type ranking[T any] struct {
	most int
	all  []ranked[T]
}

func (r *ranking[T]) Len() int           { return len(r.all) }
func (r *ranking[T]) Less(i, j int) bool { return r.all[i].rank.before(r.all[j].rank) }
func (r *ranking[T]) Swap(i, j int)      { r.all[i], r.all[j] = r.all[j], r.all[i] }
func (r *ranking[T]) Push(x any)         { r.all = append(r.all, x.(ranked[T])) }

// Pop implements heap.Interface. It is never called.
func (r *ranking[T]) Pop() any {
	last := r.all[len(r.all)-1]
	r.all = r.all[:len(r.all)-1]
	return last
}
