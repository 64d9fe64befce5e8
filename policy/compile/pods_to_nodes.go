package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// The chains that tunnel the connections of pods to TunneledNodeTraffic.PodTargets, and their replies. The base chains
// of node encryption call them first. The last three select the same packets, so the guard does not depend on a mark.
//
//	node_steer  → node_pods_arrival remember what has arrived through the tunnel
//	            → node_pods_steer   mark a forwarded packet for the route lookup
//	node_output → node_pods_output  the same for a local server's reply, and for a packet that IPVS forwards
//	node_guard  → node_pods_guard   drop a packet that is about to leave outside the tunnel
const (
	chainNodePodsArrival = "node_pods_arrival"
	chainNodePodsSteer   = "node_pods_steer"
	chainNodePodsOutput  = "node_pods_output"
	chainNodePodsGuard   = "node_pods_guard"
)

const (
	dnsPort = 53
	// requestSeconds is how long a request stays in its set. It exceeds conntrack's timeouts for UDP.
	requestSeconds = 300
)

// CoversPod reports whether a pod's connection to the destination must use the tunnel.
func (g TunneledNodeTraffic) CoversPod(protocol uint8, to netip.AddrPort) bool {
	port := ProtocolPort{protocol, to.Port()}
	isDNS := to.Port() == dnsPort && (protocol == uint8(identity.TCP) || protocol == uint8(identity.UDP))
	isExempt := slices.Contains(g.ExemptPorts, port) || slices.Contains(g.SiteExemptPorts, port) || isDNS && slices.Contains(g.Resolvers, to.Addr())
	isTarget := slices.Contains(g.PodTargets, to.Addr()) && !slices.Contains(g.Gateways, to.Addr())
	return !isExempt && isTarget || g.Covers(protocol, to)
}

// podsToNodesChains returns the chains for g.PodTargets, and the rules that call them, by base chain.
func (r *exceptionRules) podsToNodesChains(g TunneledNodeTraffic) (chains []ruleset.Chain, calls map[string][]ruleset.Rule) {
	toTunnel := func(exprs ...ruleset.Expr) ruleset.Rule { return rule.Accept(append(exprs, g.setMark(g.PodsMark))...) }
	asLocalReply := func(exprs ...ruleset.Expr) ruleset.Rule {
		return rule.Accept(append(exprs, g.setMark(g.LocalRepliesMark))...)
	}
	drop := func(exprs ...ruleset.Expr) ruleset.Rule { return rule.Drop(base.CleartextOut, exprs...) }

	var inTunnel []ruleset.Rule
	if !r.writer.cannotClampMSS {
		// A connection that IPVS forwards has its route into the tunnel only here.
		inTunnel = append(inTunnel, rule.New(rule.OutInterface(anyKithInterface), ruleset.Direction{Of: ruleset.Original}, ruleset.ClampMSS{}))
	}
	inTunnel = append(inTunnel, rule.Return(rule.OutInterface(anyKithInterface)))
	chains = []ruleset.Chain{
		rule.RegularChain(chainNodePodsArrival, tunnelArrivalRules(g)),
		rule.RegularChain(chainNodePodsSteer, r.podConnectionRules(g, toTunnel, toTunnel)),
		rule.RegularChain(chainNodePodsOutput, r.podConnectionRules(g, toTunnel, asLocalReply)),
		rule.RegularChain(chainNodePodsGuard, append(inTunnel, r.podConnectionRules(g, drop, drop)...)),
	}
	call := func(chain string) []ruleset.Rule {
		return perFamily(func(f ipFamily) ruleset.Rule { return rule.Jump(chain, rule.InSet(f.podTargetSet, f.destination)) })
	}
	arrivals := perFamily(func(f ipFamily) ruleset.Rule {
		return rule.Jump(chainNodePodsArrival, rule.InInterface(anyKithInterface), rule.InSet(f.podTargetSet, f.source))
	})
	return chains, map[string][]ruleset.Rule{
		chainNodeSteer:  append(arrivals, call(chainNodePodsSteer)...),
		chainNodeOutput: call(chainNodePodsOutput),
		chainNodeGuard:  call(chainNodePodsGuard),
	}
}

// tunnelArrivalRules returns the rules that remember a connection which has arrived through the tunnel from another
// node's IP, so that its replies return the same way. They also record its ports, for a reply that conntrack
// does not recognize: its server is untracked, or the entry has expired or was deleted.
//
// A busy node can fill the set of requests, so another set has only the server's port. UDP uses it as a last resort,
// because a node also sends its own datagrams from such a port. Those of a VPN below the tunnel would loop.
//
// The set of requests keeps up to 65,535, each for requestSeconds after the last request or reply. A later reply counts
// as the node's own traffic. Untracked TCP always uses the set of ports, which keeps a port for an hour.
func tunnelArrivalRules(g TunneledNodeTraffic) []ruleset.Rule {
	rules := []ruleset.Rule{rule.Return(rule.InSet(ruleset.SetExemptPorts, ruleset.L4Proto, ruleset.DestinationPort))}
	if g.HasConntrackLabels {
		rules = append(rules, rule.New(ruleset.AddConnLabel{Bit: labelTunneled}))
	}
	rules = append(rules, rule.Return(ruleset.Direction{Of: ruleset.Reply}))
	tcp, udp := ruleset.Protocol{Number: uint8(identity.TCP)}, ruleset.Protocol{Number: uint8(identity.UDP)}
	for _, f := range ipFamilies() {
		dialed := ruleset.Update{Fields: []ruleset.Field{f.source, ruleset.L4Proto, ruleset.DestinationPort}, Set: f.dialedPortSet}
		request := ruleset.Update{Fields: append(slices.Clone(dialed.Fields), ruleset.SourcePort), Set: f.requestSet, Seconds: requestSeconds}
		// A rule ends if its update finds the set full, so only then does a datagram reach the last rule.
		rules = append(rules, rule.New(tcp, dialed), rule.New(tcp, request), rule.Return(udp, request), rule.New(udp, dialed))
	}
	return rules
}

// podConnectionRules returns rules that select the packets of pods' connections among those for PodTargets. request and
// reply add the action for each direction.
//
// A connection that arrived through the tunnel stays in it in both directions, because a NodePort may forward it to a
// third node. A pod's reply to any other connection follows its request.
func (r *exceptionRules) podConnectionRules(g TunneledNodeTraffic, request, reply func(...ruleset.Expr) ruleset.Rule) []ruleset.Rule {
	rules := []ruleset.Rule{
		rule.Return(rule.InSet(ruleset.SetExemptPorts, ruleset.L4Proto, ruleset.DestinationPort)),
		rule.Return(rule.InSet(ruleset.SetSiteExemptPorts, ruleset.L4Proto, ruleset.DestinationPort)),
	}
	for _, f := range ipFamilies() {
		if resolvers, ok := r.acquirePrefixList(f, hostPrefixes(g.Resolvers)); ok {
			rules = append(rules, rule.Return(rule.InSet(resolvers, f.destination), r.matchPortRange(ruleset.DestinationPort, dnsPort, dnsPort, identity.TCP, identity.UDP)))
		}
	}
	isReply := ruleset.Direction{Of: ruleset.Reply}
	if tunneled := (ruleset.ConnLabel{Bit: labelTunneled}); g.HasConntrackLabels {
		rules = append(rules, reply(tunneled, isReply), request(tunneled))
	}
	rules = append(rules, rule.Return(isReply))
	x := r.writer.current.Exceptions
	toTranslatedUDPPort := r.matchPortRange(ruleset.DestinationPort, x.FirstPort, x.LastPort, identity.UDP)
	toPrivilegedUDPPort := r.matchPortRange(ruleset.DestinationPort, x.FirstPrivilegedPort, x.LastPrivilegedPort, identity.UDP)
	for _, f := range ipFamilies() {
		ports := []ruleset.Field{f.destination, ruleset.L4Proto, ruleset.SourcePort, ruleset.DestinationPort}
		answersRequest := rule.InSet(f.requestSet, ports...)
		fromDialedPort := rule.InSet(f.dialedPortSet, f.destination, ruleset.L4Proto, ruleset.SourcePort)
		if gateways, ok := r.acquirePrefixList(f, hostPrefixes(g.Gateways)); ok {
			rules = append(rules, rule.Return(rule.InSet(f.clusterSet, f.source), rule.InSet(gateways, f.destination)))
		}
		rules = append(rules,
			request(rule.InSet(f.clusterSet, f.source)),
			rule.New(answersRequest, ruleset.Update{Fields: ports, Set: f.requestSet, Seconds: requestSeconds}), // a stream of replies needs no further request
			reply(answersRequest),
			reply(fromDialedPort, ruleset.State{States: ruleset.StateUntracked}),
			reply(fromDialedPort, toTranslatedUDPPort),
			reply(fromDialedPort, toPrivilegedUDPPort))
	}
	return rules
}
