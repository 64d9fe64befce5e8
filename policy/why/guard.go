package why

import (
	"cmp"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/guards"
)

// guardCause returns why the node drops the flow whatever the policies say, or "". Older agents name only the rule.
func (a Answer) guardCause() compile.Cause {
	if a.Passage == nil {
		return ""
	}
	return cmp.Or(compile.Cause(a.Passage.GuardCause), guards.CauseOf(a.Passage.DroppedBy))
}

// explainGuard updates the hop s of a node that drops the connection whatever the policies say.
func (c *connectionPath) explainGuard(s *Station, a Answer) {
	cause := a.guardCause()
	if cause == compile.ComesInClear && len(c.from.holders) > 0 && s.Node == c.from.node {
		// Older agents simulate the reply to a secondary address as if it bypassed the tunnel.
		s.markUnclear(s.addNote("the agent on %s is too old to trace from a secondary address; upgrade Kith", s.Node))
		return
	}
	e := guards.Explain(cause)
	s.Kernel = &Kernel{DroppedBy: a.Passage.DroppedBy, GuardCause: string(cause)}
	s.markStopped(s.addNote("Kith drops it on %s: %s", s.Node, e.Reason))
	s.addNote("remedy: %s", e.Remedy)
}

// isDroppedInPodRange reports whether the node drops the destination as a pod IP that no Node has.
func (a Answer) isDroppedInPodRange() bool {
	return a.guardCause() == compile.NodeDeleted || a.guardCause() == compile.NodeUnknown
}

// isFromDeletedNode reports whether the source pod has outlived its Node, as it does for about a minute.
func (c *connectionPath) isFromDeletedNode(gaps Gaps) bool {
	hasNode := slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return n.Name == c.from.node })
	return !hasNode && !gaps.Addresses
}
