package compile

import (
	"math/bits"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// TunneledNodeTraffic describes the traffic to other nodes' IPs that node encryption routes into the WireGuard mesh.
// The table drops such a packet if it is about to leave on another interface, unless it is a reply on a connection that
// arrived outside the tunnel. If Addresses and PodTargets are empty, no rule is added.
type TunneledNodeTraffic struct {
	// Addresses are the IPs of other nodes that are routed into the mesh. SameSite is the subset of Addresses in this
	// node's site.
	Addresses, SameSite []netip.Addr
	// PodTargets are the IPs of other nodes to which the connections of pods are routed into the mesh,
	// whether or not the node's own are. Resolvers is the subset whose DNS port is exempt, and Gateways the one to which
	// no connection is opened through the mesh.
	PodTargets, Resolvers, Gateways []netip.Addr
	// PodsMark holds the bits of the packet mark that route a packet for PodTargets into the mesh. LocalRepliesMark does
	// that for the replies of the node's own sockets.
	PodsMark, LocalRepliesMark uint32
	// ExemptPorts are never tunneled. SiteExemptPorts are not tunneled between nodes of the same site.
	ExemptPorts, SiteExemptPorts []ProtocolPort
	// ExemptSources are local source addresses whose traffic is not tunneled, because peers would reject them inside
	// the tunnel.
	ExemptSources []netip.Prefix
	// UnderlayMark holds the bits of the packet mark that make a route lookup skip the mesh. At least two must be set.
	UnderlayMark uint32
	// TunnelMark holds the bits that make a route lookup without a protocol use the mesh. They are a subset of
	// UnderlayMark.
	TunnelMark uint32
	// HasConntrackLabels is true if the kernel supports conntrack labels. Without them, replies are routed like new
	// connections.
	HasConntrackLabels bool
}

// ProtocolPort is a port of a transport protocol.
type ProtocolPort struct {
	Protocol uint8
	Port     uint16
}

// Covers reports whether a connection to the destination, from this node's IP or from a pod, must use the tunnel: its
// packets would be dropped if they were routed outside it.
func (g TunneledNodeTraffic) Covers(protocol uint8, to netip.AddrPort) bool {
	port := ProtocolPort{protocol, to.Port()}
	exempt := slices.Contains(g.ExemptPorts, port) || slices.Contains(g.SameSite, to.Addr()) && slices.Contains(g.SiteExemptPorts, port)
	return !exempt && slices.Contains(g.Addresses, to.Addr()) && slices.Contains(tunneledProtocols(), protocol)
}

const (
	protocolICMP   = 1
	protocolICMPv6 = 58
)

func tunneledProtocols() []uint8 {
	return []uint8{protocolICMP, uint8(identity.TCP), uint8(identity.UDP), protocolICMPv6, uint8(identity.SCTP)}
}

// The chains of node encryption.
//
//	prerouting  first  node_origin  → node_mark                         mark packets for reverse path checks
//	prerouting   -140  node_arrival → node_from_peer → node_cleartext   label connections and count cleartext, before DNAT
//	prerouting   last  node_steer   → node_admit, node_reply            mark packets for the route lookup
//	output        120  node_output  → node_reroute → node_reply         the same for local packets, after all other chains
//	postrouting    90  node_guard   → node_leaving → node_reply         drop, before SNAT, as the routing rules see the source
const (
	chainNodeOrigin    = "node_origin"
	chainNodeMark      = "node_mark"
	chainNodeArrival   = "node_arrival"
	chainNodeFromPeer  = "node_from_peer"
	chainNodeCleartext = "node_cleartext"
	chainNodeSteer     = "node_steer"
	chainNodeAdmit     = "node_admit"
	chainNodeOutput    = "node_output"
	chainNodeReroute   = "node_reroute"
	chainNodeGuard     = "node_guard"
	chainNodeLeaving   = "node_leaving"
	chainNodeReply     = "node_reply"
	chainNodeExemptIn  = "node_exempt_in"
	chainNodeExemptOut = "node_exempt_out"

	priorityNodeArrival = -140
	priorityNodeOutput  = 120
	priorityNodeGuard   = 90
)

// CountsCleartext reports whether chain is the chain that counts unencrypted packets from peers. Unlike all other
// counters in the table, its counters do not count drops.
func CountsCleartext(chain string) bool { return chain == chainNodeCleartext }

// putNodeEncryptionRules writes the sets and chains of node encryption, and deletes those that are not needed.
func (r *exceptionRules) putNodeEncryptionRules() {
	want, g := r.writer.desired, r.writer.current.Exceptions.NodeTraffic
	chains := r.nodeEncryptionChains(g)
	for _, name := range []string{
		chainNodeOrigin, chainNodeMark, chainNodeArrival, chainNodeFromPeer, chainNodeCleartext, chainNodeSteer, chainNodeAdmit,
		chainNodeOutput, chainNodeReroute, chainNodeGuard, chainNodeLeaving, chainNodeReply, chainNodeExemptIn, chainNodeExemptOut,
		chainNodePodsArrival, chainNodePodsSteer, chainNodePodsOutput, chainNodePodsGuard,
	} {
		isNeeded := slices.ContainsFunc(chains, func(c ruleset.Chain) bool { return c.Name == name })
		if !isNeeded && want.ruleset.Chains[name] != nil {
			want.deleteChain(name)
		}
	}
	if len(chains) > 0 {
		r.putNodeEncryptionSets(g)
	} else if want.ruleset.Sets[ruleset.SetTunneled4] != nil {
		for _, s := range ruleset.NodeTrafficSets() {
			want.deleteSet(s.Name)
		}
	}
	for _, chain := range chains {
		want.putChain(chain)
	}
}

// nodeEncryptionChains returns the chains for g.Addresses and g.PodTargets, which share three base chains.
func (r *exceptionRules) nodeEncryptionChains(g TunneledNodeTraffic) (chains []ruleset.Chain) {
	if len(g.Addresses) > 0 {
		chains = slices.Concat(r.nodeGuardChains(g), r.replyPathChains(g), reversePathChains(g))
	} else if len(g.PodTargets) > 0 {
		chains = []ruleset.Chain{nodeSteerChain(nil), nodeOutputChain(nil), nodeGuardChain(nil)}
	}
	var podChains []ruleset.Chain
	var podRules map[string][]ruleset.Rule
	if len(g.PodTargets) > 0 {
		podChains, podRules = r.podsToNodesChains(g)
	}
	shortcuts := r.writer.current.nodeShortcuts()
	for i, chain := range chains {
		chains[i].Rules = slices.Concat(shortcuts[chain.Name], podRules[chain.Name], chain.Rules)
	}
	return append(chains, podChains...)
}

func nodeSteerChain(rules []ruleset.Rule) ruleset.Chain {
	return rule.BaseChain(chainNodeSteer, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityAfterFirewalls}, rules)
}

func nodeOutputChain(rules []ruleset.Rule) ruleset.Chain {
	return rule.BaseChain(chainNodeOutput, ruleset.Hook{Type: "route", Name: "output", Priority: priorityNodeOutput}, rules)
}

func nodeGuardChain(rules []ruleset.Rule) ruleset.Chain {
	hook := ruleset.Hook{Type: "filter", Name: "postrouting", Priority: priorityNodeGuard}
	return rule.BaseChain(chainNodeGuard, hook, append(rules, missingAddressRules()...))
}

func (r *exceptionRules) putNodeEncryptionSets(g TunneledNodeTraffic) {
	want, e := r.writer.desired, r.writer.current.Exceptions
	for _, s := range ruleset.NodeTrafficSets() {
		want.putSet(s)
	}
	local := slices.DeleteFunc(slices.Clone(e.NodeAddresses), func(a netip.Addr) bool {
		return slices.ContainsFunc(g.ExemptSources, func(p netip.Prefix) bool { return p.Contains(a) })
	})
	want.fillAddressSets(ruleset.SetLocalNodeIPs4, ruleset.SetLocalNodeIPs6, local)
	want.fillAddressSets(ruleset.SetTunneled4, ruleset.SetTunneled6, g.Addresses)
	want.fillAddressSets(ruleset.SetPodTargets4, ruleset.SetPodTargets6, g.PodTargets)
	want.fillAddressSets(ruleset.SetSameSite4, ruleset.SetSameSite6, g.SameSite)
	want.fillPrefixSets(ruleset.SetSameSitePods4, ruleset.SetSameSitePods6, r.writer.current.sameSitePodCIDRs())
	want.replaceElements(ruleset.SetExemptPorts, protocolPortKeys(g.ExemptPorts))
	want.replaceElements(ruleset.SetSiteExemptPorts, protocolPortKeys(g.SiteExemptPorts))
	var protocols []ruleset.Key
	for _, number := range tunneledProtocols() {
		protocols = append(protocols, ruleset.ExactKey(ruleset.ProtocolPart(number)))
	}
	want.replaceElements(ruleset.SetTunneledProtocols, protocols)
}

func protocolPortKeys(ports []ProtocolPort) (keys []ruleset.Key) {
	for _, p := range ports {
		keys = append(keys, ruleset.ExactKey(ruleset.ProtocolPart(p.Protocol), ruleset.PortPart(p.Port, p.Port)))
	}
	return keys
}

// perFamily returns a rule for each IP family.
func perFamily(build func(ipFamily) ruleset.Rule) (rules []ruleset.Rule) {
	for _, f := range ipFamilies() {
		rules = append(rules, build(f))
	}
	return rules
}

// anyKithInterface matches the mesh's devices and the pods' veths.
const anyKithInterface = "kith*"

// nodeGuardChains returns the chains that stop traffic to tunneled node IPs from leaving unencrypted.
//
// A locally generated packet that is routed outside the tunnel first gets a second route lookup. That corrects routes
// that were chosen without protocol and port (IPVS, raw sockets), or that a socket cached before the routing rules
// existed.
//
// The postrouting chain drops only specific packets instead of all remaining ones, because with br_netfilter it also
// sees the frames of bridged VMs, which this node does not route.
func (r *exceptionRules) nodeGuardChains(g TunneledNodeTraffic) []ruleset.Chain {
	rerouted := g.rerouteMark()
	// The output hook shows the interface of the first lookup. A mark from other software may have caused another
	// lookup since, which misses the tunnel before Linux 5.13, so such a packet is rerouted too.
	inTunnel := rule.Accept(rule.OutInterface(anyKithInterface), ruleset.Mark{Mask: ^g.UnderlayMark})
	toPeer := func(chain string) []ruleset.Rule {
		return perFamily(func(f ipFamily) ruleset.Rule { return rule.Goto(chain, rule.InSet(f.tunneledSet, f.destination)) })
	}
	permitted := []ruleset.Rule{rule.Accept(rule.OutInterface(anyKithInterface)), rule.Jump(chainNodeExemptOut), rule.Jump(chainNodeReply)}
	exempt := tunnelExemptRules(func(f ipFamily) ruleset.Field { return f.destination })
	for _, f := range ipFamilies() {
		if sources, ok := r.acquirePrefixList(f, g.ExemptSources); ok {
			exempt = append(exempt, rule.Accept(rule.InSet(sources, f.source)))
		}
	}
	return []ruleset.Chain{
		nodeOutputChain(toPeer(chainNodeReroute)),
		rule.RegularChain(chainNodeReroute, []ruleset.Rule{rule.Jump(chainNodeExemptOut), rule.Jump(chainNodeReply), inTunnel, rule.New(rerouted)}),
		nodeGuardChain(toPeer(chainNodeLeaving)),
		rule.RegularChain(chainNodeLeaving, slices.Concat(permitted,
			[]ruleset.Rule{rule.Drop(base.CleartextOut, ruleset.Mark(rerouted)), rule.Drop(base.CleartextOut, ruleset.HasDNAT{})},
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule.Drop(base.CleartextOut, rule.InSet(f.localNodeIPSet, f.source))
			}),
			perFamily(func(f ipFamily) ruleset.Rule {
				return rule.Drop(base.CleartextOut, rule.InSet(f.clusterSet, f.source))
			}),
		)),
		rule.RegularChain(chainNodeExemptOut, exempt),
	}
}

// missingAddressRules returns the postrouting rules that drop packets from the tunnel to this node's own IPs. Such a
// packet reaches that hook only if no interface has the IP, as while a network manager reconfigures a link. The node
// would then forward the decrypted packet to its default gateway.
func missingAddressRules() (rules []ruleset.Rule) {
	for _, device := range Devices {
		rules = append(rules, perFamily(func(f ipFamily) ruleset.Rule {
			return rule.Drop(base.CleartextOut, rule.InInterface(device), rule.InSet(f.localNodeIPSet, f.destination))
		})...)
	}
	return rules
}

// tunnelExemptRules returns rules that accept the traffic which the routing rules leave outside the tunnel. peer
// returns the packet field that holds the other node's address.
func tunnelExemptRules(peer func(ipFamily) ruleset.Field) []ruleset.Rule {
	onPort := func(port ruleset.Field) []ruleset.Rule {
		return append([]ruleset.Rule{rule.Accept(rule.InSet(ruleset.SetExemptPorts, ruleset.L4Proto, port))}, perFamily(func(f ipFamily) ruleset.Rule {
			return rule.Accept(rule.InSet(ruleset.SetSiteExemptPorts, ruleset.L4Proto, port), rule.InSet(f.sameSiteSet, peer(f)))
		})...)
	}
	rules := append(onPort(ruleset.DestinationPort), rule.Accept(rule.NotInSet(ruleset.L4Proto, ruleset.SetTunneledProtocols)))
	// Neighbor discovery does not use the routing tables.
	for kind := uint8(base.ICMP6RouterAdvertisement); kind <= base.ICMP6Redirect; kind++ {
		rules = append(rules, rule.Accept(ruleset.ICMPType{Protocol: protocolICMPv6, Type: kind}))
	}
	// For packets from pods, only the destination port can be exempt, so skip the source port rules.
	fromPods := perFamily(func(f ipFamily) ruleset.Rule { return rule.Return(rule.InSet(f.clusterSet, f.source)) })
	return slices.Concat(rules, fromPods, onPort(ruleset.SourcePort))
}

// rerouteMark returns the statement that sets UnderlayMark without its highest bit. This mark selects the routes into
// the tunnel, and does not match the routing rule that bypasses the mesh. It still contains ArrivedBit, so if other
// software copies it to the conntrack mark, it cannot be mistaken for the mark of a fast path connection.
func (g TunneledNodeTraffic) rerouteMark() ruleset.SetMark {
	return g.setMark(g.UnderlayMark &^ (1 << 31 >> bits.LeadingZeros32(g.UnderlayMark)))
}
