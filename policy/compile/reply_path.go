package compile

import (
	"math"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The conntrack label bits that record whether a connection with another node arrived inside or outside the tunnel.
// Labels are used because the conntrack mark is shared with the fast path, and other software may overwrite it.
// nftables cannot remove a label, so once labelTunneled is set, the connection stays in the tunnel.
const (
	labelCleartextSYN   = 125 // a SYN opened the connection outside the tunnel
	labelCleartextReply = 126 // replies leave outside the tunnel
	labelTunneled       = 127 // a packet arrived through the tunnel; overrides the two cleartext labels
)

// firstEphemeralPort is where Linux's default ip_local_port_range starts.
const firstEphemeralPort = 32768

// replyPathChains returns the chains that route a reply outside the tunnel if its request arrived outside the tunnel.
// Such requests come from a rebooted node whose agent is not running yet, or go to an address that peers do not route
// into the mesh.
//
// Anyone on the node network can forge such a request, and must not be able to divert this node's tunneled traffic into
// cleartext that way:
//   - Only the packet that creates a conntrack entry labels it.
//   - A TCP connection is diverted only once the server has accepted the SYN. A forged SYN that replaces the conntrack
//     entry of an established connection gets no SYN-ACK.
//   - A UDP request must go from an ephemeral port to a lower port. Otherwise a local client's datagrams could be
//     mistaken for replies to the forged request.
func (r *exceptionRules) replyPathChains(g TunneledNodeTraffic) []ruleset.Chain {
	var fromTunnel, toOtherAddress, requests, reply []ruleset.Rule
	if g.HasConntrackLabels {
		label := func(bit uint8, exprs ...ruleset.Expr) ruleset.Rule {
			return rule.New(slices.Concat([]ruleset.Expr{ruleset.Unconfirmed{}}, exprs, []ruleset.Expr{ruleset.AddConnLabel{Bit: bit}})...)
		}
		fromTunnel = []ruleset.Rule{rule.New(rule.InInterface(anyKithInterface), ruleset.AddConnLabel{Bit: labelTunneled})}
		toOtherAddress = []ruleset.Rule{label(labelCleartextReply)}
		requests = []ruleset.Rule{
			rule.Accept(ruleset.NotSYN{}), label(labelCleartextSYN, ruleset.Protocol{Number: uint8(identity.TCP)}),
			label(labelCleartextReply, ruleset.Protocol{Number: protocolICMP}), label(labelCleartextReply, ruleset.Protocol{Number: protocolICMPv6}),
			label(labelCleartextReply, r.matchPortRange(ruleset.SourcePort, firstEphemeralPort, math.MaxUint16, identity.UDP),
				r.matchPortRange(ruleset.DestinationPort, 1, firstEphemeralPort-1, identity.UDP)),
		}
		reply = underlayReplyRules(g.setMark(g.UnderlayMark))
	}
	return []ruleset.Chain{
		rule.BaseChain(chainNodeArrival, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityNodeArrival}, fromPeer(chainNodeFromPeer)),
		rule.RegularChain(chainNodeFromPeer, slices.Concat(
			fromTunnel,
			[]ruleset.Rule{
				// Set the marks of chainNodeMark again, because a mangle rule, such as wg-quick's, may have replaced them.
				rule.Accept(rule.InInterface(anyKithInterface), g.setMark(g.TunnelMark)), rule.Jump(chainNodeExemptIn, g.setMark(g.UnderlayMark)),
				rule.Accept(ruleset.State{States: ruleset.StateInvalid | ruleset.StateRelated}),
			},
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule.Goto(chainNodeCleartext, rule.InSet(f.localNodeIPSet, f.destination))
			}),
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule.Goto(chainNodeCleartext, rule.InSet(f.clusterSet, f.destination))
			}),
			toOtherAddress,
		)),
		rule.RegularChain(chainNodeCleartext, slices.Concat(
			[]ruleset.Rule{rule.New(ruleset.Counter{})},
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule.New(ruleset.Update{Fields: []ruleset.Field{f.source}, Set: f.cleartextSet})
			}),
			requests,
		)),
		rule.RegularChain(chainNodeExemptIn, tunnelExemptRules(func(f ipFamily) ruleset.Field { return f.source })),
		nodeSteerChain(slices.Concat(
			[]ruleset.Rule{rule.Jump(chainNodeAdmit, ruleset.Mark(g.setMark(g.UnderlayMark)))},
			// IPVS repeats the route lookup for a pod's reply. Before Linux 5.13 that lookup has no protocol, so it finds the
			// tunnel only by this mark. chainNodeReply replaces the mark if the request arrived outside the tunnel.
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule.New(rule.InSet(f.tunneledSet, f.destination), rule.InSet(f.clusterSet, f.source), ruleset.Direction{Of: ruleset.Reply}, g.rerouteMark())
			}),
			// An incoming packet with this node's address as its source is forged. Keep it out of chainNodeReply, where
			// it could be mistaken for the local server's SYN-ACK.
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule.Goto(chainNodeReply, rule.InSet(f.tunneledSet, f.destination), rule.NotInSet(f.source, f.localNodeIPSet))
			}),
		)),
		rule.RegularChain(chainNodeReply, reply),
	}
}

// underlayReplyRules returns the rules that mark the replies of connections that reached the node outside the
// tunnel. The mark makes routing use the node network instead of the tunnel.
func underlayReplyRules(underlay ruleset.SetMark) []ruleset.Rule {
	tunneled, opened := ruleset.ConnLabel{Bit: labelTunneled}, ruleset.ConnLabel{Bit: labelCleartextSYN}
	reply := []ruleset.Rule{
		rule.Return(ruleset.Direction{Of: ruleset.Original}),
		rule.Return(tunneled),
		rule.New(opened, ruleset.SYNACK{}, ruleset.AddConnLabel{Bit: labelCleartextReply}),
		rule.Accept(ruleset.ConnLabel{Bit: labelCleartextReply}, underlay),
		rule.Accept(opened, ruleset.ResetFlag{}, underlay), // the server refused the connection with a RST
		rule.Return(ruleset.HasDNAT{}),
	}
	// Connections from before these rules existed have no labels, because conntrack allocates labels only for new
	// entries. If the server of such a connection has an address that peers do not route into the mesh, the connection
	// must have arrived outside the tunnel. Its replies must leave the same way, or the peer would drop them.
	fromOtherAddress := perFamily(func(f ipFamily) ruleset.Rule {
		return rule.Accept(ruleset.Direction{Of: ruleset.Reply}, rule.NotInSet(f.source, f.localNodeIPSet), rule.NotInSet(f.source, f.clusterSet), underlay)
	})
	return append(reply, fromOtherAddress...)
}

// matchPortRange returns a lookup that matches the port field against an inclusive range, for the given protocols.
func (r *exceptionRules) matchPortRange(port ruleset.Field, first, last uint16, protocols ...identity.Protocol) ruleset.Lookup {
	var keys []ruleset.Key
	for _, protocol := range protocols {
		keys = append(keys, ruleset.IntervalKey(ruleset.PortPart(first, last), ruleset.ProtocolPart(uint8(protocol))))
	}
	r.listNames = append(r.listNames, r.writer.lists.acquire(ruleset.ListPorts, keys, nil))
	return rule.InSet(r.listNames[len(r.listNames)-1], port, ruleset.L4Proto)
}
