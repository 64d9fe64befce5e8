package enforce

import (
	"slices"
	"sync"

	"github.com/kithnet/kith/policy/compile"
)

// coalescingQueue holds only the latest unapplied change of each API object. If an object changes faster than the
// kernel can be written, the watch is not blocked, and old versions use no memory. All queued changes are applied
// together and in order, so no change takes effect before an earlier one.
type coalescingQueue struct {
	mu          sync.Mutex
	changes     []objectChange
	latestIndex map[any]int // index in changes of each object's latest change
}

// objectChange is a queued change of an object. The change function is nil if a later change of the object has replaced
// it.
type objectChange struct {
	object any
	change func(*compile.Compiler)
}

// put queues changes in one step. Each discards any queued change of the same object.
func (q *coalescingQueue) put(changes ...objectChange) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.latestIndex == nil {
		q.latestIndex = map[any]int{}
	}
	for _, c := range changes {
		if i, waits := q.latestIndex[c.object]; waits {
			q.changes[i] = objectChange{}
		}
		q.latestIndex[c.object] = len(q.changes)
		q.changes = append(q.changes, c)
	}
	if len(q.changes) > 2*len(q.latestIndex)+maxUpdatesPerWrite {
		q.compact()
	}
}

// compact removes the entries of replaced changes.
func (q *coalescingQueue) compact() {
	q.changes = slices.DeleteFunc(q.changes, func(c objectChange) bool { return c.change == nil })
	clear(q.latestIndex)
	for i, c := range q.changes {
		q.latestIndex[c.object] = i
	}
}

// applyAll empties the queue, and applies its changes to the compiler in order.
func (q *coalescingQueue) applyAll(c *compile.Compiler) {
	q.mu.Lock()
	changes := q.changes
	q.changes, q.latestIndex = nil, nil
	q.mu.Unlock()
	for _, o := range changes {
		if o.change != nil {
			o.change(c)
		}
	}
}
