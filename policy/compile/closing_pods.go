package compile

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/ruleset"
)

// A pod is closing if the API server no longer has it, but its interface still passes established connections. Its
// processes can then close them in order, which a reset cannot replace: a proxy discards its buffered data on a reset.
//
// Only a pod that nothing selects may close in this way, because its policies may be deleted along with it. Its IPs
// have no identity, so the policies of its peers deny it as they deny any unknown pod.
//
// The interface is blocked at once if:
//   - a policy selected the pod when it was deleted, or a policy or an EgressGateway selects its last labels later;
//   - a label change of the pod or its namespace was waiting;
//   - the agent learned of the deletion from a full list, which does not show the pod's last labels;
//   - the agent has restarted and its watches have synced, because no file records the labels.

// closingState is what an attachment remembers for the time after its pod's deletion.
type closingState struct {
	lastIdentity *identity.Identity // nil if the pod may not close in order
	isOutdated   bool               // the pod may have had newer labels than those of lastIdentity
	deadline     time.Time          // zero unless the pod is closing
}

func (s closingState) isClosing() bool { return !s.deadline.IsZero() }

// SetClosingPeriod lets a local pod keep its established connections for a time after it has left the API server, if no
// policy and no EgressGateway selects it. The time counts from the last SetTime. The default is zero, with which the
// ruleset does not depend on past input.
func (c *Compiler) SetClosingPeriod(period time.Duration) { c.closingPeriod = period }

// NextClosingDeadline returns when the next closing period ends, as of the last Commit, or the zero time.
func (c *Compiler) NextClosingDeadline() (next time.Time) {
	for _, a := range c.attachments.byInterface {
		if a.closing.isClosing() && (next.IsZero() || a.closing.deadline.Before(next)) {
			next = a.closing.deadline
		}
	}
	return next
}

// MarkLabelsOutdated records that the caller holds back a label change of a pod or, if k has no name, of a namespace.
// The pods get no closing period under their current labels, because a policy may select the new ones.
func (c *Compiler) MarkLabelsOutdated(k identity.PodKey) {
	for _, a := range c.attachments.byInterface {
		if a.Pod.Namespace == k.Namespace && (k.Name == "" || a.Pod.Name == k.Name) {
			a.closing.isOutdated = true
		}
	}
}

// updateClosingPods starts and ends the closing periods. It must run before the attachments are updated, while they
// have the chains of the last Commit.
func (c *Compiler) updateClosingPods() {
	if c.closingPeriod == 0 {
		return
	}
	for name, a := range c.attachments.byInterface {
		next := c.nextClosingState(a)
		if next.isClosing() != a.closing.isClosing() {
			c.attachments.dirty[name] = struct{}{}
		}
		a.closing = next
	}
}

func (c *Compiler) nextClosingState(a *attachmentState) closingState {
	s, now := a.closing, c.policies.schedule.now
	if id := c.identities.LookupPod(a.Pod, a.UID); id != nil {
		hasPendingLabels := id.Newest() != id
		return closingState{lastIdentity: id, isOutdated: hasPendingLabels || s.isOutdated && id == s.lastIdentity}
	}
	if !s.isClosing() {
		s.deadline = now.Add(c.closingPeriod)
	}
	if s.lastIdentity == nil || s.isOutdated || a.hasPolicy() || !now.Before(s.deadline) {
		return closingState{}
	}
	// The namespace's labels may have changed since the deletion.
	id := c.identities.Preview(identity.Pod{Namespace: a.Pod.Namespace, Labels: s.lastIdentity.Labels().Map()})
	if id == nil || c.isSelected(id) {
		return closingState{}
	}
	return s
}

// isSelected reports whether an enforced or scheduled policy, or an EgressGateway, selects an identity.
func (c *Compiler) isSelected(id *identity.Identity) bool {
	for _, namespace := range []string{id.Namespace(), ""} {
		for range c.policies.policiesSelecting(namespace, id) {
			return true
		}
	}
	return slices.ContainsFunc(c.network.current.Egress.Objects, func(o egress.EgressGateway) bool { return o.Selects(id.NamespaceLabels(), id.Labels()) })
}

// closingElements returns the elements that limit an IP of a closing pod to established connections.
func (p *entryChainPool) closingElements(a *attachmentState, addr netip.Addr) []ruleset.ElementChange {
	return elementsOfSubject(addr, func(d base.Dispatcher) string {
		established := []ruleset.Expr{ruleset.State{States: ruleset.StateEstablished | ruleset.StateRelated}}
		return p.acquireSharedChain(a, "closing_", []ruleset.Rule{
			rule.New(slices.Concat(established, d.DefaultAccept.Exprs)...),
			rule.Goto(base.ChainToPod),
		})
	})
}
