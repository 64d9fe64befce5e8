package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The chains for Service traffic in IPVS mode. IPVS takes a packet from the input hook and sends it on through the
// output hook, so the packet never passes the forward hook.
const (
	chainIPVSEgress  = "by_ipvs"     // leads to the client's egress policies
	chainIPVSIngress = "by_ipvs_for" // leads to the server's ingress policies
)

// priorityAfterIPVS is after the IPVS input hooks at 98 and 99 (NF_IP_PRI_NAT_SRC - 2), so a chain at this priority
// never sees packets that IPVS forwards.
const priorityAfterIPVS = 110

// ipvsChains returns the chains that apply the same policies to packets forwarded by IPVS as to routed ones. By the
// output hook, IPVS has chosen the backend and recorded it in the conntrack entry, because kube-proxy sets
// net.ipv4.vs.conntrack.
func ipvsChains() []ruleset.Chain {
	reply := rule.Goto(chainPodHostTraffic, ruleset.Direction{Of: ruleset.Reply})
	return []ruleset.Chain{
		rule.RegularChain(chainIPVSEgress, []ruleset.Rule{
			reply,
			rule.New(ruleset.ClampMSS{}),
			rule.Jump(chainMeshPortsForward, rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			rule.Jump(chainForwardNoConntrack, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			rule.Jump(chainForwardLostTCP, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
			rule.Jump(chainEgressDispatch),
			dropFromBlockedPodIP(ruleset.IPSource, ruleset.SetLocalPodCIDRs4, ruleset.SetLocalMeshIPs4, ruleset.SetSamePod4),
			dropFromBlockedPodIP(ruleset.IP6Source, ruleset.SetLocalPodCIDRs6, ruleset.SetLocalMeshIPs6, ruleset.SetSamePod6),
		}),
		rule.RegularChain(chainIPVSIngress, append([]ruleset.Rule{
			rule.Accept(ruleset.Direction{Of: ruleset.Reply}),
			rule.Drop(InterfaceBlocked, rule.NotInSet(ruleset.OutInterface, ruleset.SetUnblocked)),
		}, ingressPolicyRules()...)),
		rule.BaseChain("to_node", ruleset.Hook{Type: "filter", Name: "input", Priority: priorityAfterIPVS}, []ruleset.Rule{
			rule.Goto(chainPodHostTraffic, rule.InInterface(VethPrefix+"*")),
		}),
	}
}

// dropFromBlockedPodIP returns a rule that drops packets from a blocked pod in the output hook, where a packet has no
// input interface to check. It checks the source IP instead: for every unblocked local pod, the set named self contains
// the pair (IP, IP).
func dropFromBlockedPodIP(source ruleset.Field, own, mesh, self string) ruleset.Rule {
	return rule.Drop(InterfaceBlocked, rule.InSet(own, source), rule.NotInSet(source, mesh), ruleset.Lookup{Fields: []ruleset.Field{source, source}, Op: ruleset.NotEqual, Set: self})
}

// ingressPolicyRules returns the rules that evaluate the server's ingress policies.
func ingressPolicyRules() []ruleset.Rule {
	return append(ingressDispatcher().entryRules(), dropFromBlockedVeth(), rule.Goto(ruleset.ChainMarkIngress))
}
