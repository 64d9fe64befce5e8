package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// The chains for packets whose destination port is one of Kith's node-to-node ports. They let replies pass, whose
// destination port is a client's ephemeral port that only happens to have the same number.
const (
	chainFarPorts = "far_ports" // forwarded packets, dropped if addressed to any node
	chainOwnPorts = "own_ports" // packets to this node from a pod or through DNAT
	chainMeshOnly = "mesh_only" // packets to this node from the mesh, allowed only from mesh IPs
)

// meshPortChains returns the chains that keep pods from reaching Kith's node-to-node ports, regardless of policy. After
// masquerading, a pod's packets would appear to come from its node. The ports are also unreachable through a Service,
// and inside the mesh only nodes may use them.
func meshPortChains() []ruleset.Chain {
	reply := ruleset.Rule{Exprs: []ruleset.Expr{ruleset.Direction{Of: ruleset.Reply}, ruleset.Verdict{Kind: ruleset.Return}}}
	return []ruleset.Chain{
		regularChain(chainFarPorts, []ruleset.Rule{reply, dropRule(MeshPort, inSet(ruleset.SetNodes4, ruleset.IPDestination)), dropRule(MeshPort, inSet(ruleset.SetNodes6, ruleset.IP6Destination))}),
		regularChain(chainOwnPorts, []ruleset.Rule{reply, dropRule(MeshPort)}),
		regularChain(chainMeshOnly, []ruleset.Rule{
			{Exprs: []ruleset.Expr{inSet(ruleset.SetMeshes4, ruleset.IPSource), ruleset.Verdict{Kind: ruleset.Return}}},
			{Exprs: []ruleset.Expr{inSet(ruleset.SetMeshes6, ruleset.IP6Source), ruleset.Verdict{Kind: ruleset.Return}}},
			reply, dropRule(MeshPort),
		}),
	}
}

// reservedPortChains keep other tables' DNAT rules, such as those of a hostPort or of a Service's external IP, from
// capturing packets for the mesh's ports on a node's address. An accept would not stop a later NAT chain, but a NAT
// binding does.
//
// The source is not checked: a new node may send before this one knows it, and its conntrack entry would stay captured.
func reservedPortChains() []ruleset.Chain {
	reserved := inSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)
	rules := []ruleset.Rule{
		newRule(inSet(ruleset.SetNodes4, ruleset.IPDestination), reserved, ruleset.KeepDestination{Field: ruleset.IPDestination}),
		newRule(inSet(ruleset.SetNodes6, ruleset.IP6Destination), reserved, ruleset.KeepDestination{Field: ruleset.IP6Destination}),
	}
	return []ruleset.Chain{
		baseChain("reserved_prerouting", ruleset.Hook{Type: "nat", Name: "prerouting", Priority: priorityBeforeDNAT}, rules),
		baseChain("reserved_output", ruleset.Hook{Type: "nat", Name: "output", Priority: priorityBeforeDNAT}, rules),
	}
}

// Reserved returns a function that reports whether the current ruleset exempts a destination from DNAT. Any goroutine
// may call it.
func (c *Compiler) Reserved() func(protocol uint8, destination netip.AddrPort) bool {
	ports, nodes := c.network.Ports.setKeys(), c.network.Nodes
	return func(protocol uint8, to netip.AddrPort) bool {
		return slices.Contains(ports, ruleset.ExactKey(ruleset.ProtocolPart(protocol), ruleset.PortPart(to.Port(), to.Port()))) &&
			slices.ContainsFunc(nodes, func(n policy.Node) bool { return slices.Contains(n.All(), to.Addr()) })
	}
}

// setKeys returns a protocol and port key for each port in use.
func (p Ports) setKeys() []ruleset.Key {
	var keys []ruleset.Key
	for _, l := range []struct {
		protocol identity.Protocol
		port     uint16
		count    uint16
	}{{identity.UDP, p.Gossip, 1}, {identity.TCP, p.Gossip, 1}, {identity.UDP, p.WireGuard, uint16(len(Devices))}, {identity.UDP, p.Probe, 1}, {identity.UDP, p.Announce, 1}} {
		for n := range l.count {
			if l.port != 0 {
				keys = append(keys, ruleset.ExactKey(ruleset.ProtocolPart(uint8(l.protocol)), ruleset.PortPart(l.port+n, l.port+n)))
			}
		}
	}
	return keys
}
