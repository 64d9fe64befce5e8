package compile

import "github.com/kithnet/kith/policy/ruleset"

// The chains for Service traffic in IPVS mode. IPVS takes a packet from the input hook and sends it on through the
// output hook, so the packet never passes the forward hook.
const (
	byIPVS     = "by_ipvs"     // leads to the client's egress policies
	byIPVSHere = "by_ipvs_for" // leads to the server's ingress policies
)

// priorityAfterIPVS is after the IPVS input hooks at 98 and 99 (NF_IP_PRI_NAT_SRC - 2), so a chain at this priority
// never sees packets that IPVS forwards.
const priorityOwn = 110

// ipvsChains returns the chains that apply the same policies to packets forwarded by IPVS as to routed ones. By the
// output hook, IPVS has chosen the backend and recorded it in the conntrack entry, because kube-proxy sets
// net.ipv4.vs.conntrack.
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

// dropDetachedSource is dropDetached for the output hook, where a packet has no input interface. It drops packets from
// a local pod IP that is not paired with itself in the set self, as the IP of every open attachment is.
func dropDetachedSource(source ruleset.Field, own, mesh, self string) ruleset.Rule {
	return drop(isIn(own, source), notIn(source, mesh), ruleset.Lookup{Fields: []ruleset.Field{source, source}, Op: ruleset.NotEqual, Set: self})
}

// ingressPolicyRules returns the rules that evaluate the server's ingress policies.
func toReceivers() []ruleset.Rule {
	return append(ingressDispatcher().enter(), dropDetached(), to(ruleset.ChainStampIngress))
}
