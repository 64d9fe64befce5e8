package enforce

import (
	"sync"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// maxHintsPerNode limits the queued pod IP announcements (hints) from one node.
const maxHintsPerNode = 512

// hintQueue buffers other nodes' announcements of pod IPs (hints). It occupies at most one slot in the enforcer's
// update queue, and limits each sender separately, so a flooding node can neither fill the enforcer's queue nor
// displace other nodes' hints.
type hintQueue struct {
	enforcer *Enforcer

	mu         sync.Mutex
	pending    map[string][]identity.Hint // keyed by the name of the announcing node
	lastExpiry time.Time                  // expiry of the most recent hint
}

func newHintQueue(e *Enforcer) *hintQueue {
	return &hintQueue{enforcer: e, pending: map[string][]identity.Hint{}}
}

func (h *hintQueue) add(hint identity.Hint) {
	if h.enqueue(hint) {
		h.enforcer.Update(h.applyPending)
	}
}

// enqueue stores a hint, and reports whether the caller must schedule an update because none is pending.
func (h *hintQueue) enqueue(hint identity.Hint) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := len(h.pending) == 0
	if queued := h.pending[hint.Node]; len(queued) < maxHintsPerNode {
		h.pending[hint.Node] = append(queued, hint)
	}
	h.lastExpiry = hint.Until
	return first
}

func (h *hintQueue) applyPending(c *compile.Compiler) {
	h.mu.Lock()
	waiting := h.pending
	h.pending = map[string][]identity.Hint{}
	h.mu.Unlock()
	for _, hints := range waiting {
		for _, hint := range hints {
			c.Hint(hint)
		}
	}
}

// ExpireHints removes the announcements of pod IPs that have expired. It keeps the announcements that the pod watch,
// which was last known to be current at podsAsOf, may not have caught up with.
func (in *Input) ExpireHints(now, podsAsOf time.Time) { in.hints.dropExpired(now, podsAsOf) }

// dropExpired queues an update that removes expired hints from the compiler. It does nothing if all hints were already
// removed.
func (h *hintQueue) dropExpired(now, podsAsOf time.Time) {
	h.mu.Lock()
	none := h.lastExpiry.IsZero()
	if h.lastExpiry.Before(podsAsOf) {
		h.lastExpiry = time.Time{}
	}
	h.mu.Unlock()
	if !none {
		h.enforcer.Update(func(c *compile.Compiler) { c.ExpireHints(now, podsAsOf) })
	}
}
