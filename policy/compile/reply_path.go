package compile

import (
	"math"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/ruleset"
)

// The conntrack labels that record the path of a connection with a tunneled address. Labels, unlike the conntrack mark,
// are not shared with the fast path or overwritten by other software. A rule cannot remove one, so labelTunneled is
// final.
const (
	labelClearSYN   = 125 // a SYN opened the connection outside the tunnel
	labelClearReply = 126 // replies leave outside the tunnel
	labelTunneled   = 127 // a packet arrived through the tunnel; overrides the others
)

// firstEphemeralPort is where Linux's default ip_local_port_range starts.
const firstEphemeralPort = 32768

// replyPathChains send a reply outside the tunnel if its request arrived there: from a rebooted node whose agent is not
// running yet, or for an address that peers do not route into the mesh.
//
// Anyone on the node network can forge such a request, so it must not divert packets that this node would send anyway:
//   - Only the packet that creates a conntrack entry labels it.
//   - A TCP connection is diverted only once the server has accepted the SYN. A forged SYN that replaces the conntrack
//     entry of an established connection gets no SYN-ACK.
//   - A UDP request must go from an ephemeral port to a lower one. Otherwise a local client's datagrams could pass for
//     its replies.
func (x *exceptionRules) replyPathChains(g NodeGuard) []ruleset.Chain {
	var fromTunnel, toOtherAddress, requests, admit, reply []ruleset.Rule
	if g.Labels {
		label := func(bit uint8, exprs ...ruleset.Expr) ruleset.Rule {
			return newRule(slices.Concat([]ruleset.Expr{ruleset.Unconfirmed{}}, exprs, []ruleset.Expr{ruleset.AddConnLabel{Bit: bit}})...)
		}
		fromTunnel = []ruleset.Rule{newRule(inInterface(anyKithInterface), ruleset.AddConnLabel{Bit: labelTunneled})}
		toOtherAddress = []ruleset.Rule{label(labelClearReply)}
		requests = []ruleset.Rule{
			acceptRule(ruleset.NotSYN{}), label(labelClearSYN, ruleset.Protocol{Number: uint8(identity.TCP)}),
			label(labelClearReply, ruleset.Protocol{Number: protocolICMP}), label(labelClearReply, ruleset.Protocol{Number: protocolICMPv6}),
			label(labelClearReply, x.matchPortRange(ruleset.SourcePort, firstEphemeralPort, math.MaxUint16, identity.UDP),
				x.matchPortRange(ruleset.DestinationPort, 1, firstEphemeralPort-1, identity.UDP)),
		}
		admit, reply = underlayRules(g.UnderlayMark)
	}
	return []ruleset.Chain{
		baseChain(chainNodeArrival, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityNodeArrival},
			perFamily(func(f ipFamily) ruleset.Rule { return gotoRule(chainNodeFromPeer, inSet(f.tunneledSet, f.source)) })),
		regularChain(chainNodeFromPeer, slices.Concat(
			fromTunnel,
			[]ruleset.Rule{
				acceptRule(inInterface(anyKithInterface)), jumpRule(chainNodeExemptIn),
				acceptRule(ruleset.State{States: ruleset.StateInvalid | ruleset.StateRelated}),
			},
			perFamily(func(f ipFamily) ruleset.Rule { return gotoRule(chainNodeCleartext, inSet(f.localSet, f.destination)) }),
			perFamily(func(f ipFamily) ruleset.Rule { return gotoRule(chainNodeCleartext, inSet(f.clusterSet, f.destination)) }),
			toOtherAddress,
		)),
		regularChain(chainNodeCleartext, slices.Concat(
			[]ruleset.Rule{newRule(ruleset.Counter{})},
			perFamily(func(f ipFamily) ruleset.Rule {
				return newRule(ruleset.Update{Fields: []ruleset.Field{f.source}, Set: f.cleartextSet})
			}),
			requests,
		)),
		regularChain(chainNodeExemptIn, exemptRules(func(f ipFamily) ruleset.Field { return f.source })),
		baseChain(chainNodeRouting, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityNodeRouting}, slices.Concat(
			// A packet that arrives with this node's address as its source is forged, and must not count as the
			// SYN-ACK.
			perFamily(func(f ipFamily) ruleset.Rule {
				return gotoRule(chainNodeReply, inSet(f.tunneledSet, f.destination), notInSet(f.source, f.localSet))
			}),
			perFamily(func(f ipFamily) ruleset.Rule {
				return gotoRule(chainNodeAdmit, inSet(f.tunneledSet, f.source), notInSet(f.destination, f.tunneledSet))
			}),
		)),
		regularChain(chainNodeAdmit, admit),
		regularChain(chainNodeReply, reply),
	}
}

// underlayRules mark the packets that are routed as if there were no tunnel: incoming ones, so that they pass strict
// reverse path filtering, and replies.
func underlayRules(mark uint32) (admit, reply []ruleset.Rule) {
	underlay := ruleset.SetMark{Mask: mark, Value: mark}
	tunneled, opened := ruleset.ConnLabel{Bit: labelTunneled}, ruleset.ConnLabel{Bit: labelClearSYN}
	admit = []ruleset.Rule{acceptRule(inInterface(anyKithInterface)), acceptRule(tunneled), jumpRule(chainNodeExemptIn), newRule(underlay)}
	reply = []ruleset.Rule{
		returnRule(ruleset.Direction{Of: ruleset.Original}),
		returnRule(tunneled),
		newRule(opened, ruleset.SYNACK{}, ruleset.AddConnLabel{Bit: labelClearReply}),
		acceptRule(ruleset.ConnLabel{Bit: labelClearReply}, underlay),
		acceptRule(opened, ruleset.ResetFlag{}, underlay), // connection refused
		returnRule(ruleset.Translated{}),
	}
	// A connection that is older than these rules cannot get labels, because conntrack allocates them only for new
	// entries. If its server has an address that peers do not route into the mesh, it arrived outside the tunnel, and
	// peers would drop its replies inside.
	fromOtherAddress := perFamily(func(f ipFamily) ruleset.Rule {
		return acceptRule(ruleset.Direction{Of: ruleset.Reply}, notInSet(f.source, f.localSet), notInSet(f.source, f.clusterSet), underlay)
	})
	return admit, append(reply, fromOtherAddress...)
}

// matchPortRange returns a lookup that matches the port field against an inclusive range, for the given protocols.
func (x *exceptionRules) matchPortRange(port ruleset.Field, first, last uint16, protocols ...identity.Protocol) ruleset.Lookup {
	var keys []ruleset.Key
	for _, protocol := range protocols {
		keys = append(keys, ruleset.IntervalKey(ruleset.PortPart(first, last), ruleset.ProtocolPart(uint8(protocol))))
	}
	x.lists = append(x.lists, x.compiler.acquireList(ruleset.ListPorts, keys, nil))
	return inSet(x.lists[len(x.lists)-1], port, ruleset.L4Proto)
}
