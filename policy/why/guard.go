package why

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/why/guards"
)

// guardCause returns why the node drops the flow whatever the policies say, or "".
func (response Response) guardCause() compile.DropCause {
	if response.NodeTrace == nil {
		return ""
	}
	return compile.DropCause(response.NodeTrace.GuardCause)
}

// explainGuard updates the hop of a node that drops the connection whatever the policies say.
func (c *connectionPath) explainGuard(hop *Hop, response Response) {
	cause := response.guardCause()
	e := guards.Explain(cause)
	hop.Kernel = &KernelVerdict{DroppedBy: response.NodeTrace.DroppedBy, GuardCause: string(cause)}
	hop.markBlocked(hop.addNote("Kith drops it on %s: %s", hop.Node, e.Reason))
	hop.addNote("remedy: %s", e.Remedy)
}

// isDroppedInPodRange reports whether the node drops the destination as a pod IP that no Node has.
func (response Response) isDroppedInPodRange() bool {
	return response.guardCause() == compile.NodeDeleted || response.guardCause() == compile.NodeUnknown
}

// isFromDeletedNode reports whether the source pod has outlived its Node, as it does for about a minute.
func (c *connectionPath) isFromDeletedNode(gaps PermissionGaps) bool {
	hasNode := slices.ContainsFunc(c.cluster.Nodes, func(n policy.Node) bool { return n.Name == c.from.node })
	return !hasNode && !gaps.IncompleteIPs
}
