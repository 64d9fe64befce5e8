package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/ruleset"
)

// The chains of egress gateways. The guard provides the guarantee; the others only make permitted traffic work.
//
//	prerouting first  gateway_origin                                       source: mark replies for reverse path checks
//	prerouting  -300  from_mesh       → gateway_admit                      gateway: accept selected pods from the tunnel
//	prerouting   -85  gateway_routing → gateway_steer, gateway_replies     source: mark requests, accept only replies
//	output       115  gateway_ipvs    → gateway_steer                      source: mark requests that IPVS forwards
//	postrouting   98  gateway_nat     → gateway_sources                    choose the source IP before all other SNAT
//	                                  → gateway_report                     log connections that no gateway delivers
//	postrouting  155  gateway_guard   → gateway_leaving, gateway_untracked drop any other source IP, after all SNAT
//	                                  → gateway_errors                     gateway: get ICMP errors through the tunnel
const (
	chainGatewayOrigin    = ruleset.GatewayChainPrefix + "origin"
	chainGatewayAdmit     = ruleset.GatewayChainPrefix + "admit"
	chainGatewayRouting   = ruleset.GatewayChainPrefix + "routing"
	chainGatewayIPVS      = ruleset.GatewayChainPrefix + "ipvs"
	chainGatewaySteer     = ruleset.GatewayChainPrefix + "steer"
	chainGatewayReplies   = ruleset.GatewayChainPrefix + "replies"
	chainGatewayNAT       = ruleset.GatewayChainPrefix + "nat"
	chainGatewaySources   = ruleset.GatewayChainPrefix + "sources"
	chainGatewayReport    = ruleset.GatewayChainPrefix + "report"
	chainGatewayGuard     = ruleset.GatewayChainPrefix + "guard"
	chainGatewayLeaving   = ruleset.GatewayChainPrefix + "leaving"
	chainGatewayUntracked = ruleset.GatewayChainPrefix + "untracked"
	chainGatewayErrors    = ruleset.GatewayChainPrefix + "errors"

	priorityGatewayRouting = -85
	priorityGatewayIPVS    = 115
	priorityGatewayNAT     = 98
	priorityGatewayGuard   = 155
)

var gatewayChains = []ruleset.ChainSpec{
	{Name: chainGatewayOrigin, Hook: &ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityBeforeFirewalls}},
	{Name: chainGatewayRouting, Hook: &ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityGatewayRouting}},
	{Name: chainGatewayIPVS, Hook: &ruleset.Hook{Type: "route", Name: "output", Priority: priorityGatewayIPVS}},
	{Name: chainGatewayNAT, Hook: &ruleset.Hook{Type: "nat", Name: "postrouting", Priority: priorityGatewayNAT}},
	{Name: chainGatewayGuard, Hook: &ruleset.Hook{Type: "filter", Name: "postrouting", Priority: priorityGatewayGuard}},
	{Name: chainGatewayAdmit}, {Name: chainGatewaySteer}, {Name: chainGatewayReplies}, {Name: chainGatewaySources},
	{Name: chainGatewayLeaving}, {Name: chainGatewayUntracked}, {Name: chainGatewayErrors}, {Name: chainGatewayReport},
}

// gatewayRules builds the rules of egress gateways for one IP family.
type gatewayRules struct {
	*exceptionRules
	egress.Rules
	family         ipFamily
	client, server ruleset.Field // the conntrack fields
	icmp           ruleset.Protocol
	selectedPods   string // name of the set of pods that any object selects
	localPods      string // name of the set of this node's pod CIDRs
	internal       string // name of the list of Rules.InternalCIDRs
}

// putGatewayChains writes the chains of egress gateways, or deletes them if there are none.
func (r *exceptionRules) putGatewayChains() {
	rules := r.writer.current.Egress
	if len(rules.Objects)+len(rules.RoutedPrefixes) == 0 {
		for _, spec := range gatewayChains {
			r.writer.desired.deleteChain(spec.Name)
		}
		return
	}
	for _, device := range Devices {
		r.add(chainGatewayRouting, rule.Goto(chainGatewayReplies, rule.InInterface(device)))
		r.add(chainGatewayGuard, rule.Goto(chainGatewayErrors, rule.OutInterface(device), ruleset.State{States: ruleset.StateRelated}), rule.Accept(rule.OutInterface(device)))
	}
	families := ipFamilies()
	for _, g := range []gatewayRules{
		{
			exceptionRules: r, Rules: rules, family: families[0],
			client: ruleset.OriginalSource, server: ruleset.ReplySource, icmp: ruleset.Protocol{Number: protocolICMP},
			selectedPods: ruleset.SetGatewayPods4, localPods: ruleset.SetLocalPodCIDRs4,
		},
		{
			exceptionRules: r, Rules: rules, family: families[1],
			client: ruleset.OriginalSource6, server: ruleset.ReplySource6, icmp: ruleset.Protocol{Number: protocolICMPv6},
			selectedPods: ruleset.SetGatewayPods6, localPods: ruleset.SetLocalPodCIDRs6,
		},
	} {
		g.addFamily()
	}
	// This rule drops packets from a closed veth. One commit both closes a pod's veth and deselects the pod, so a
	// packet in flight may have matched no rule above.
	r.add(chainGatewayGuard, rule.Drop(string(NoGateway), rule.InInterface(VethPrefix+"*"), rule.NotInSet(ruleset.InInterface, ruleset.SetUnblocked)))
	for _, spec := range gatewayChains {
		r.writer.desired.putChain(ruleset.Chain{ChainSpec: spec, Rules: r.rulesByChain[spec.Name]})
	}
}

func (g gatewayRules) addFamily() {
	f := g.family
	routed, hasRoutes := g.acquirePrefixList(f, g.RoutedPrefixes)
	if !hasRoutes && !slices.ContainsFunc(g.Objects, func(o egress.EgressGateway) bool { return o.HasDestinationsInFamilyOf(f.unspecified()) }) {
		return
	}
	g.internal, _ = g.acquirePrefixList(f, g.InternalCIDRs)
	selected := rule.InSet(g.selectedPods, f.source)
	g.add(chainGatewayRouting, rule.Goto(chainGatewaySteer, selected, rule.InInterface(VethPrefix+"*"), ruleset.Direction{Of: ruleset.Original}))
	// IPVS chooses a Service's endpoint after prerouting. A new mark in a route chain repeats the route lookup.
	g.add(chainGatewayIPVS, rule.Goto(chainGatewaySteer,
		ruleset.Arrived{}, selected, rule.InSet(g.localPods, f.source), ruleset.Direction{Of: ruleset.Original}))
	g.addLogRules()
	g.add(chainGatewayNAT, rule.Goto(chainGatewaySources, selected))
	g.add(chainGatewayGuard,
		rule.Jump(chainGatewayLeaving, rule.InSet(g.selectedPods, g.client), ruleset.Direction{Of: ruleset.Original}),
		rule.Jump(chainGatewayUntracked, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}, selected))
	for _, chain := range []string{chainGatewayAdmit, chainGatewaySteer, chainGatewaySources, chainGatewayLeaving, chainGatewayUntracked} {
		g.add(chain, rule.Return(rule.InSet(g.internal, f.destination)))
	}
	g.add(chainGatewayErrors, rule.Accept(rule.InSet(g.internal, g.server)))
	g.add(chainGatewayReplies, rule.Accept(rule.InSet(g.internal, f.source)))
	for _, device := range Devices {
		g.add(chainGatewaySources, rule.New(rule.OutInterface(device), ruleset.KeepSource{Field: f.source}))
	}
	for _, o := range g.Objects {
		g.addObject(o.ConflictingPart())
		g.addObject(o)
	}
	if hasRoutes {
		// Another firewall may check the reverse path before conntrack has recognized a reply. The mark admits nothing,
		// because gateway_replies drops all other packets from these sources.
		g.add(chainGatewayOrigin, rule.Accept(rule.InInterface(anyKithInterface), rule.InSet(routed, f.source), rule.NotInSet(f.source, g.internal),
			ruleset.SetMark{Mask: g.Mark, Value: g.Mark}))
		g.add(chainGatewayReplies, rule.Drop(string(Unsolicited), rule.InSet(routed, f.source)))
		// ICMP errors from routed destinations may arrive through the tunnel. gateway_replies has already verified that
		// such an error belongs to a connection through the gateway.
		g.add(base.ChainMeshICMPErrors, rule.Goto(base.ChainICMPErrorTypes, rule.InSet(routed, f.source), rule.NotInSet(f.source, g.internal)))
	}
	if slices.ContainsFunc(g.Objects, g.Serves) {
		g.add(base.ChainFromMesh, rule.Jump(chainGatewayAdmit, selected))
		for _, device := range Devices {
			// The guard drops all other traffic from the tunnel to external IPs, except replies to external clients. A
			// packet that was admitted may no longer be selected here, after a commit or another table's DNAT.
			arrived, fromPod := rule.InInterface(device), rule.InSet(f.clusterSet, f.source)
			g.add(chainGatewayGuard,
				rule.Accept(arrived, fromPod, ruleset.Direction{Of: ruleset.Reply}),
				rule.Drop(string(NoGateway), arrived, fromPod, rule.NotInSet(f.destination, g.internal)))
		}
	}
}

// addObject appends an object's rules. Each chain ends at the first object that matches.
func (g gatewayRules) addObject(o egress.EgressGateway) {
	f := g.family
	destinations, ok := g.acquirePrefixList(f, o.Destinations)
	if !ok {
		return
	}
	pods := gatewayPodSet(o.Name, f.unspecified())
	fromPod, ofPod := rule.InSet(pods, f.source), rule.InSet(pods, g.client)
	toDestination, ofServer := rule.InSet(destinations, f.destination), rule.InSet(destinations, g.server)
	reply, mark := ruleset.Direction{Of: ruleset.Reply}, ruleset.SetMark{Mask: g.Mark, Value: g.Mark}
	add := func(chain string, r ruleset.Rule) {
		r.Comment = o.Name[:min(len(o.Name), maxObjectNameInComment)]
		g.add(chain, r)
	}
	if o.Accepted() {
		add(chainGatewaySteer, rule.Accept(fromPod, toDestination, mark))
		// Replies are marked for reverse path filtering, since this node may have no other route to the server.
		add(chainGatewayReplies, rule.Accept(ofPod, ofServer, reply, mark))
	} else {
		add(chainGatewaySteer, rule.Accept(fromPod, toDestination))
	}
	if source := o.SourceInFamilyOf(f.unspecified(), g.LocalIPs); source.IsValid() && g.Serves(o) {
		permitted, _ := g.acquirePrefixList(f, hostPrefixes(o.Addresses))
		if misrouted, ok := g.acquirePrefixList(f, g.MisroutedOf(o)); ok {
			add(chainGatewayLeaving, rule.Drop(string(NoGateway), ofPod, rule.InSet(misrouted, f.destination)))
		}
		add(chainGatewayAdmit, rule.Accept(fromPod, toDestination))
		add(chainGatewaySources, rule.New(fromPod, toDestination, ruleset.SourceNAT{To: source, RandomPort: true}))
		add(chainGatewayLeaving, rule.Accept(ofPod, toDestination, rule.InSet(permitted, f.source)))
		// An ICMP error whose source is not one of the destinations gets the server's IP as its source. The pod's node
		// accepts no other external source from this peer.
		add(chainGatewayErrors, rule.Accept(ofPod, ofServer, rule.InSet(destinations, f.source), rule.NotInSet(f.source, g.internal)))
		if !g.writer.cannotSetSource {
			add(chainGatewayErrors, rule.Accept(ofPod, ofServer, reply, g.icmp, ruleset.SourceToServer{Field: f.source}))
		}
	} else if g.Serves(o) {
		g.add(chainGatewayAdmit, rule.Drop(string(NoGateway), fromPod, toDestination))
	}
	g.add(chainGatewayLeaving, rule.Drop(string(NoGateway), ofPod, toDestination))
	g.add(chainGatewayUntracked, rule.Drop(string(NoGateway), fromPod, toDestination))
}

// addLogRules adds the rules that log the connections which no gateway delivers. They run before SNAT, because some
// kernels log only a packet's headers.
func (g gatewayRules) addLogRules() {
	f := g.family
	last := -1 // the last object that needs a rule
	for i, o := range g.Objects {
		if g.writer.current.LogDenials && slices.ContainsFunc(g.undelivered(o), func(p netip.Prefix) bool { return f.isInFamily(p.Addr()) }) {
			last = i
		}
	}
	if last < 0 {
		return
	}
	g.add(chainGatewayNAT, rule.Jump(chainGatewayReport, rule.InSet(g.selectedPods, f.source), rule.NotInSet(f.destination, g.internal)))
	for _, o := range g.Objects[:last+1] {
		fromPod := rule.InSet(gatewayPodSet(o.Name, f.unspecified()), f.source)
		if dropped, ok := g.acquirePrefixList(f, g.undelivered(o)); ok {
			g.add(chainGatewayReport, rule.New(fromPod, rule.InSet(dropped, f.destination), ruleset.Log{Prefix: ruleset.NoGatewayLogPrefix, PerSecond: denyLogRate, Burst: denyLogBurst}))
		}
		if destinations, ok := g.acquirePrefixList(f, o.Destinations); ok {
			g.add(chainGatewayReport, rule.Return(fromPod, rule.InSet(destinations, f.destination)))
		}
	}
}

// undelivered returns the destinations that an object's pods cannot reach.
func (g gatewayRules) undelivered(o egress.EgressGateway) []netip.Prefix {
	if !o.Accepted() || slices.Contains(g.Outages, egress.Outage{Object: o.Name, IPv4: g.family.unspecified().Is4()}) {
		return o.Destinations
	}
	return slices.Concat(o.Conflicts, g.MisroutedOf(o))
}

// maxObjectNameInComment is the longest rule comment that the nft tool accepts.
const maxObjectNameInComment = 127
