package enforce

import (
	"slices"
	"sync"

	"github.com/kithnet/kith/policy/compile"
)

// coalescingQueue holds the latest unapplied change of each API object. An object that changes faster than the kernel
// can be written therefore blocks no watch, and uses no memory per version. All changes are applied together and in
// order, so none takes effect without those queued before it.
type coalescingQueue struct {
	mu          sync.Mutex
	changes     []objectChange
	latestIndex map[any]int // index in changes of each object's latest change
}

// objectChange is a queued change of an object. Its change is nil if a later one has replaced it.
type objectChange struct {
	object any
	change func(*compile.Compiler)
}

// put queues a change, and discards any queued change of the same object.
func (b *coalescingQueue) put(object any, change func(*compile.Compiler)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.latestIndex == nil {
		b.latestIndex = map[any]int{}
	}
	if i, waits := b.latestIndex[object]; waits {
		b.changes[i] = objectChange{}
	}
	if len(b.changes) > 2*len(b.latestIndex)+maxUpdatesPerWrite {
		b.compact()
	}
	b.latestIndex[object] = len(b.changes)
	b.changes = append(b.changes, objectChange{object, change})
}

// compact removes the entries of replaced changes.
func (b *coalescingQueue) compact() {
	b.changes = slices.DeleteFunc(b.changes, func(c objectChange) bool { return c.change == nil })
	clear(b.latestIndex)
	for i, c := range b.changes {
		b.latestIndex[c.object] = i
	}
}

// applyAll empties the queue, and applies its changes to the compiler in order.
func (b *coalescingQueue) applyAll(c *compile.Compiler) {
	b.mu.Lock()
	changes := b.changes
	b.changes, b.latestIndex = nil, nil
	b.mu.Unlock()
	for _, o := range changes {
		if o.change != nil {
			o.change(c)
		}
	}
}
