package why

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/why/guards"
)

// guardCause returns why the node drops the flow whatever the policies say, or "".
func (a Response) guardCause() compile.DropCause {
	if a.NodeTrace == nil {
		return ""
	}
	return compile.DropCause(a.NodeTrace.GuardCause)
}

// explainGuard updates the hop s of a node that drops the connection whatever the policies say.
func (c *connectionPath) explainGuard(s *Hop, a Response) {
	cause := a.guardCause()
	e := guards.Explain(cause)
	s.Kernel = &KernelVerdict{DroppedBy: a.NodeTrace.DroppedBy, GuardCause: string(cause)}
	s.markBlocked(s.addNote("Kith drops it on %s: %s", s.Node, e.Reason))
	s.addNote("remedy: %s", e.Remedy)
}

// isDroppedInPodRange reports whether the node drops the destination as a pod IP that no Node has.
func (a Response) isDroppedInPodRange() bool {
	return a.guardCause() == compile.NodeDeleted || a.guardCause() == compile.NodeUnknown
}

// isFromDeletedNode reports whether the source pod has outlived its Node, as it does for about a minute.
func (c *connectionPath) isFromDeletedNode(gaps PermissionGaps) bool {
	hasNode := slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return n.Name == c.from.node })
	return !hasNode && !gaps.IncompleteIPs
}
