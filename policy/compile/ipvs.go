package compile

import "github.com/kithnet/kith/policy/ruleset"

// The chains for what a Service of the kernel's IP Virtual Server takes out of the input hook, and sends on by the output
// hook: such a packet never sees the forward hook.
const (
	byIPVS     = "by_ipvs"     // on its way to its sender's chains
	byIPVSHere = "by_ipvs_for" // on its way to its receiver's
)

// priorityOwn is behind IPVS in the input hook, which is at 98 and 99 (NF_IP_PRI_NAT_SRC - 2): what it takes never comes here.
const priorityOwn = 110

// ipvsChains lead packets that IPVS forwards through the same chains as those that the node forwards. At the output hook
// IPVS has chosen the real server and written it into the connection, as kube-proxy has it do (net.ipv4.vs.conntrack).
func ipvsChains() []ruleset.Chain {
	reply := to(ownNode, ruleset.Direction{Of: ruleset.Reply})
	return []ruleset.Chain{
		regular(byIPVS, []ruleset.Rule{
			reply,
			rule(ruleset.ClampMSS{}),
			call(farPorts, isIn(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			call(closed, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			call(lost, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
			call(senders),
			dropDetachedSource(ruleset.IPSource, ruleset.SetOwn4, ruleset.SetMesh4, ruleset.SetSelf4),
			dropDetachedSource(ruleset.IP6Source, ruleset.SetOwn6, ruleset.SetMesh6, ruleset.SetSelf6),
		}),
		base("output_ingress", ruleset.Hook{Type: "filter", Name: "output", Priority: priorityIngress}, []ruleset.Rule{to(byIPVSHere, ruleset.Arrived{}, out(VethPrefix+"*"))}),
		regular(byIPVSHere, append([]ruleset.Rule{
			accept(ruleset.Direction{Of: ruleset.Reply}),
			drop(notIn(ruleset.OutInterface, ruleset.SetOpened)),
		}, toReceivers()...)),
		base("to_node", ruleset.Hook{Type: "filter", Name: "input", Priority: priorityOwn}, []ruleset.Rule{
			to(ownNode, in(VethPrefix+"*")),
		}),
	}
}

// dropDetachedSource is dropDetached for the output hook, where a packet has no input interface. The set self pairs the address of each
// open attachment with itself.
func dropDetachedSource(source ruleset.Field, own, mesh, self string) ruleset.Rule {
	return drop(isIn(own, source), notIn(source, mesh), ruleset.Lookup{Fields: []ruleset.Field{source, source}, Op: ruleset.NotEqual, Set: self})
}

// toReceivers returns the rules that evaluate the server's ingress policies.
func toReceivers() []ruleset.Rule {
	return append(ingressDispatcher().enter(), dropDetached(), to(ruleset.ChainStampIngress))
}
