package enforce

import (
	"sync"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// maxHintsPerNode limits the queued hints from one node.
const maxHints = 512

// hintQueue buffers other nodes' announcements of pod IPs (hints), and passes them to the enforcer with at most one
// queued update. A node that floods can therefore neither fill the enforcer's queue nor displace other nodes' hints.
type hintQueue struct {
	enforcer *Enforcer

	mu      sync.Mutex
	waiting map[string][]identity.Hint // by announcing node
	until   time.Time                  // expiry of the most recent hint
}

func newHintQueue(e *Enforcer) *hintQueue {
	return &hintQueue{enforcer: e, waiting: map[string][]identity.Hint{}}
}

func (h *hintQueue) take(hint identity.Hint) {
	if h.put(hint) {
		h.enforcer.Update(h.drain)
	}
}

// enqueue stores a hint, and reports whether the caller must schedule an update because none is pending.
func (h *hintQueue) put(hint identity.Hint) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := len(h.waiting) == 0
	if said := h.waiting[hint.Node]; len(said) < maxHints {
		h.waiting[hint.Node] = append(said, hint)
	}
	h.until = hint.Until
	return first
}

func (h *hintQueue) drain(c *compile.Compiler) {
	h.mu.Lock()
	waiting := h.waiting
	h.waiting = map[string][]identity.Hint{}
	h.mu.Unlock()
	for _, said := range waiting {
		for _, hint := range said {
			c.Hint(hint)
		}
	}
}

// dropExpired schedules the removal of expired hints from the compiler, unless it cannot have any.
func (h *hintQueue) forget(now time.Time) {
	h.mu.Lock()
	none := h.until.IsZero()
	if h.until.Before(now) {
		h.until = time.Time{}
	}
	h.mu.Unlock()
	if !none {
		h.enforcer.Update(func(c *compile.Compiler) { c.DropHints(now) })
	}
}
