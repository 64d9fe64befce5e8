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
			return rule(slices.Concat([]ruleset.Expr{ruleset.Unconfirmed{}}, exprs, []ruleset.Expr{ruleset.AddConnLabel{Bit: bit}})...)
		}
		fromTunnel = []ruleset.Rule{rule(in(anyKithInterface), ruleset.AddConnLabel{Bit: labelTunneled})}
		toOtherAddress = []ruleset.Rule{label(labelClearReply)}
		requests = []ruleset.Rule{
			accept(ruleset.NotSYN{}), label(labelClearSYN, ruleset.Protocol{Number: uint8(identity.TCP)}),
			label(labelClearReply, ruleset.Protocol{Number: protocolICMP}), label(labelClearReply, ruleset.Protocol{Number: protocolICMPv6}),
			label(labelClearReply, x.portRange(ruleset.SourcePort, firstEphemeralPort, math.MaxUint16, identity.UDP),
				x.portRange(ruleset.DestinationPort, 1, firstEphemeralPort-1, identity.UDP)),
		}
		admit, reply = underlayRules(g.UnderlayMark)
	}
	return []ruleset.Chain{
		base(nodeArrival, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityNodeArrival},
			perFamily(func(f ipFamily) ruleset.Rule { return to(nodeFromPeer, isIn(f.tunneled, f.source)) })),
		regular(nodeFromPeer, slices.Concat(
			fromTunnel,
			[]ruleset.Rule{
				accept(in(anyKithInterface)), call(nodeExemptIn),
				accept(ruleset.State{States: ruleset.StateInvalid | ruleset.StateRelated}),
			},
			perFamily(func(f ipFamily) ruleset.Rule { return to(nodeCleartext, isIn(f.local, f.destination)) }),
			perFamily(func(f ipFamily) ruleset.Rule { return to(nodeCleartext, isIn(f.cluster, f.destination)) }),
			toOtherAddress,
		)),
		regular(nodeCleartext, slices.Concat(
			[]ruleset.Rule{rule(ruleset.Counter{})},
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule(ruleset.Update{Fields: []ruleset.Field{f.source}, Set: f.cleartext})
			}),
			requests,
		)),
		regular(nodeExemptIn, exemptRules(func(f ipFamily) ruleset.Field { return f.source })),
		base(nodeRouting, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityNodeRouting}, slices.Concat(
			// A packet that arrives with this node's address as its source is forged, and must not count as the
			// SYN-ACK.
			perFamily(func(f ipFamily) ruleset.Rule {
				return to(nodeReply, isIn(f.tunneled, f.destination), notIn(f.source, f.local))
			}),
			perFamily(func(f ipFamily) ruleset.Rule {
				return to(nodeAdmit, isIn(f.tunneled, f.source), notIn(f.destination, f.tunneled))
			}),
		)),
		regular(nodeAdmit, admit),
		regular(nodeReply, reply),
	}
}

// underlayRules mark the packets that are routed as if there were no tunnel: incoming ones, so that they pass strict
// reverse path filtering, and replies.
func underlayRules(mark uint32) (admit, reply []ruleset.Rule) {
	underlay := ruleset.SetMark{Mask: mark, Value: mark}
	tunneled, opened := ruleset.ConnLabel{Bit: labelTunneled}, ruleset.ConnLabel{Bit: labelClearSYN}
	admit = []ruleset.Rule{accept(in(anyKithInterface)), accept(tunneled), call(nodeExemptIn), rule(underlay)}
	reply = []ruleset.Rule{
		leave(ruleset.Direction{Of: ruleset.Original}),
		leave(tunneled),
		rule(opened, ruleset.SYNACK{}, ruleset.AddConnLabel{Bit: labelClearReply}),
		accept(ruleset.ConnLabel{Bit: labelClearReply}, underlay),
		accept(opened, ruleset.ResetFlag{}, underlay), // connection refused
		leave(ruleset.Translated{}),
	}
	// A connection that is older than these rules cannot get labels, because conntrack allocates them only for new
	// entries. If its server has an address that peers do not route into the mesh, it arrived outside the tunnel, and
	// peers would drop its replies inside.
	fromOtherAddress := perFamily(func(f ipFamily) ruleset.Rule {
		return accept(ruleset.Direction{Of: ruleset.Reply}, notIn(f.source, f.local), notIn(f.source, f.cluster), underlay)
	})
	return admit, append(reply, fromOtherAddress...)
}

// matchPortRange returns a lookup that matches the port field against an inclusive range, for the given protocols.
func (x *exceptionRules) portRange(port ruleset.Field, first, last uint16, protocols ...identity.Protocol) ruleset.Lookup {
	var keys []ruleset.Key
	for _, protocol := range protocols {
		keys = append(keys, ruleset.IntervalKey(ruleset.PortPart(first, last), ruleset.ProtocolPart(uint8(protocol))))
	}
	x.lists = append(x.lists, x.compiler.useList(ruleset.ListPorts, keys, nil))
	return isIn(x.lists[len(x.lists)-1], port, ruleset.L4Proto)
}
