package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The chains for packets whose destination port is one of Kith's node-to-node ports. They let replies pass, because a
// reply's destination is a client's ephemeral port that only happens to have the same number.
const (
	chainMeshPortsForward = "far_ports" // forwarded packets, dropped if addressed to any node
	chainMeshPortsInput   = "own_ports" // packets to this node from a pod or through DNAT
	ChainMeshOnly         = "mesh_only" // packets to this node from the mesh, allowed only from mesh IPs
)

// ChainReservedPrerouting is the NAT chain that sees the first packet of each received connection, before any DNAT.
const ChainReservedPrerouting = "reserved_prerouting"

// meshPortChains returns the chains that keep pods from reaching Kith's node-to-node ports, regardless of policy. After
// masquerading, a pod's packets would appear to come from its node. The ports are also unreachable through a Service,
// and inside the mesh only nodes may use them.
func meshPortChains() []ruleset.Chain {
	reply := rule.Return(ruleset.Direction{Of: ruleset.Reply})
	return []ruleset.Chain{
		rule.RegularChain(chainMeshPortsForward, []ruleset.Rule{reply, rule.Drop(MeshPort, rule.InSet(ruleset.SetNodes4, ruleset.IPDestination)), rule.Drop(MeshPort, rule.InSet(ruleset.SetNodes6, ruleset.IP6Destination))}),
		rule.RegularChain(chainMeshPortsInput, []ruleset.Rule{reply, rule.Drop(MeshPort)}),
		rule.RegularChain(ChainMeshOnly, []ruleset.Rule{
			rule.Return(rule.InSet(ruleset.SetAllMeshIPs4, ruleset.IPSource)),
			rule.Return(rule.InSet(ruleset.SetAllMeshIPs6, ruleset.IP6Source)),
			reply, rule.Drop(MeshPort),
		}),
	}
}

// reservedPortChains returns the chains that keep other tables' DNAT rules, such as those of a hostPort or of a
// Service's external IP, from redirecting packets for Kith's ports on a node IP. They DNAT such packets to their own
// destination, because an existing NAT binding stops later NAT chains, whereas an accept does not.
//
// The source is not checked: a new node may send before this node knows of it, and its conntrack entry would then stay
// redirected.
func reservedPortChains() []ruleset.Chain {
	reserved := rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)
	rules := []ruleset.Rule{
		rule.New(rule.InSet(ruleset.SetNodes4, ruleset.IPDestination), reserved, ruleset.KeepDestination{Field: ruleset.IPDestination}),
		rule.New(rule.InSet(ruleset.SetNodes6, ruleset.IP6Destination), reserved, ruleset.KeepDestination{Field: ruleset.IP6Destination}),
	}
	return []ruleset.Chain{
		rule.BaseChain(ChainReservedPrerouting, ruleset.Hook{Type: "nat", Name: "prerouting", Priority: priorityBeforeDNAT}, rules),
		rule.BaseChain("reserved_output", ruleset.Hook{Type: "nat", Name: "output", Priority: priorityBeforeDNAT}, rules),
	}
}
