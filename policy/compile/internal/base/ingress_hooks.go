package base

import (
	"slices"

	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

const chainForwardIngress, chainOutputIngress = "forward_ingress", "output_ingress"

// IngressHookChains returns the base chains that lead to the server's ingress policies. They are separate from those of
// the client's egress policies, so that an accept there does not skip them.
//
// They are also the last chains after DNAT in which the kernel can reject a packet, so they hold the rules in refusals.
// Those rules add none to the path of pod traffic in the mesh, or of WireGuard's own packets.
func IngressHookChains(rejectRules []ruleset.Rule) []ruleset.Chain {
	veths := VethPrefix + "*"
	forward := []ruleset.Rule{
		rule.Jump(ruleset.ChainFastPath),
		rule.Jump(ChainICMPErrors, ruleset.State{States: ruleset.StateRelated}),
		// Check that the pod's interface is unblocked before evaluating policies, although the postrouting hook
		// checks it too. Otherwise a packet could arrive before the pod is attached, find no policies, and then
		// pass postrouting just after the pod was attached.
		rule.Goto(chainIngressDispatch, ruleset.ToEthernet{}, rule.InSet(ruleset.SetUnblocked, ruleset.OutInterface)),
		rule.Drop(InterfaceBlocked, rule.OutInterface(veths)),
		// Keep pods from reaching Kith's ports on other nodes. Packets between local pods skip this check, which is
		// safe because they cannot be addressed to a node.
		rule.Jump(chainMeshPortsForward, rule.InInterface(veths), rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
	}
	output := []ruleset.Rule{rule.Goto(chainIPVSIngress, ruleset.Arrived{}, rule.OutInterface(veths))}
	if len(rejectRules) > 0 {
		toMesh := rule.Goto(chainIngressDispatch, rule.OutInterface("kith*"))
		notToPod := ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.NotEqual, Name: veths}
		established := rule.Shortcut(rule.Accept(ruleset.State{States: ruleset.StateEstablished}, notToPod))
		forward = slices.Concat(forward, []ruleset.Rule{toMesh}, rejectRules)
		output = slices.Concat([]ruleset.Rule{established}, output, rejectRules)
	}
	return []ruleset.Chain{
		rule.BaseChain(chainForwardIngress, ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityIngressPolicies}, append(forward, rule.Goto(chainIngressDispatch))),
		rule.BaseChain(chainOutputIngress, ruleset.Hook{Type: "filter", Name: "output", Priority: priorityIngressPolicies}, output),
	}
}
