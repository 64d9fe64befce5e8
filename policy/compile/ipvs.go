package compile

import "github.com/kithnet/kith/policy/ruleset"

// The chains for Service traffic in IPVS mode. IPVS takes a packet from the input hook and sends it on through the
// output hook, so the packet never passes the forward hook.
const (
	chainByIPVS      = "by_ipvs"     // leads to the client's egress policies
	chainIPVSIngress = "by_ipvs_for" // leads to the server's ingress policies
)

// priorityAfterIPVS is after the IPVS input hooks at 98 and 99 (NF_IP_PRI_NAT_SRC - 2), so a chain at this priority
// never sees packets that IPVS forwards.
const priorityAfterIPVS = 110

// ipvsChains returns the chains that apply the same policies to packets forwarded by IPVS as to routed ones. By the
// output hook, IPVS has chosen the backend and recorded it in the conntrack entry, because kube-proxy sets
// net.ipv4.vs.conntrack.
func ipvsChains() []ruleset.Chain {
	reply := gotoRule(chainOwnNode, ruleset.Direction{Of: ruleset.Reply})
	return []ruleset.Chain{
		regularChain(chainByIPVS, []ruleset.Rule{
			reply,
			newRule(ruleset.ClampMSS{}),
			jumpRule(chainFarPorts, inSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			jumpRule(chainClosed, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			jumpRule(chainLost, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
			jumpRule(chainSenders),
			dropDetachedSource(ruleset.IPSource, ruleset.SetOwn4, ruleset.SetMesh4, ruleset.SetSelf4),
			dropDetachedSource(ruleset.IP6Source, ruleset.SetOwn6, ruleset.SetMesh6, ruleset.SetSelf6),
		}),
		baseChain("output_ingress", ruleset.Hook{Type: "filter", Name: "output", Priority: priorityIngress}, []ruleset.Rule{gotoRule(chainIPVSIngress, ruleset.Arrived{}, outInterface(VethPrefix+"*"))}),
		regularChain(chainIPVSIngress, append([]ruleset.Rule{
			acceptRule(ruleset.Direction{Of: ruleset.Reply}),
			dropRule(NotOpen, notInSet(ruleset.OutInterface, ruleset.SetOpened)),
		}, ingressPolicyRules()...)),
		baseChain("to_node", ruleset.Hook{Type: "filter", Name: "input", Priority: priorityAfterIPVS}, []ruleset.Rule{
			gotoRule(chainOwnNode, inInterface(VethPrefix+"*")),
		}),
	}
}

// dropDetachedSource is dropDetached for the output hook, where a packet has no input interface. It drops packets from
// a local pod IP that is not paired with itself in the set self, as the IP of every open attachment is.
func dropDetachedSource(source ruleset.Field, own, mesh, self string) ruleset.Rule {
	return dropRule(NotOpen, inSet(own, source), notInSet(source, mesh), ruleset.Lookup{Fields: []ruleset.Field{source, source}, Op: ruleset.NotEqual, Set: self})
}

// ingressPolicyRules returns the rules that evaluate the server's ingress policies.
func ingressPolicyRules() []ruleset.Rule {
	return append(ingressDispatcher().entryRules(), dropDetached(), gotoRule(ruleset.ChainStampIngress))
}
