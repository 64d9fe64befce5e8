package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// Names of fixed chains.
const (
	chainAllowed   = "allowed"   // final accept for packets that the egress policies allow
	chainAdmitted  = "admitted"  // final accept for packets that the ingress policies allow
	chainSenders   = "senders"   // dispatches forwarded packets to the client's egress policies
	chainReceivers = "receivers" // dispatches forwarded packets to the server's ingress policies
	chainOwnNode   = "own_node"  // traffic between this node and its pods
	chainUnjudged  = "unjudged"  // invalid or untracked packets between this node and its pods
	chainClosed    = "closed"    // invalid or untracked packets that are forwarded
	chainLost      = "lost"      // forwarded TCP segments of connections that conntrack has lost
	chainLostOwn   = "lost_own"  // like chainLost, between this node and its pods
	chainFromPod   = "from_pod"  // anti-spoofing checks for packets from a pod's veth
	chainFromMesh  = "from_mesh" // packets from the WireGuard devices
	chainToPod     = "to_pod"    // drops packets for a veth that is not open
	chainMeshNAT   = "mesh_nat"
)

// The ICMPv6 types that rules match on.
const (
	icmp6TooBig                = 2
	icmp6RouterAdvertisement   = 134
	icmp6NeighborSolicitation  = 135
	icmp6NeighborAdvertisement = 136
	icmp6Redirect              = 137
)

// Hook priorities of the base chains. The guards run before conntrack and after NAT. A chain that gets another priority
// needs another name, or an upgrade replaces the whole table and loses the addresses learned from DNS.
const (
	priorityBeforeDefrag = -450 // before the kernel reassembles fragments, at -400
	priorityRaw          = -300
	priorityBeforeDNAT   = -190 // before other tables' DNAT at -100; NAT chains must come after conntrack, at -200
	priorityFilter       = 0
	priorityIngress      = 1
	prioritySourceNAT    = 99  // before other tables' SNAT at 100; a tie would depend on registration order
	priorityMasquerade   = 140 // after administrators' SNAT rules: iptables has them at 100, firewalld at 110
	priorityLast         = 150
)

// putFixedObjects adds the sets and chains that every ruleset has.
func (w *desiredRuleset) putFixedObjects() {
	for _, s := range ruleset.FixedSets() {
		w.putSet(s)
	}
	for _, c := range slices.Concat(
		guardChains(), enforcementChains(), dispatchChains(), icmpErrorChains(), ipvsChains(), meshPortChains(), reservedPortChains(), rateLimitChains(), fastPathChains(), noConnectionChains(Network{}),
		[]ruleset.Chain{untrackedChain(), fragmentedProbeChain(), regularChain(ruleset.MapProved4, nil), regularChain(ruleset.MapProved6, nil), meshNATChain(nil), masqueradeChain()},
	) {
		w.putChain(c)
	}
	w.putElement(ruleset.SetLoopback, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("127.0.0.0/8")).keyPart()), ruleset.Value{})
	w.putElement(ruleset.SetLinkLocal, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("fe80::/10")).keyPart()), ruleset.Value{})
	w.putElement(ruleset.SetLinkLocal, ruleset.IntervalKey(ruleset.AddrPart(netip.IPv6Unspecified())), ruleset.Value{})
}

func inInterface(name string) ruleset.Interface {
	return ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.Equal, Name: name}
}

func outInterface(name string) ruleset.Interface {
	return ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.Equal, Name: name}
}

func verdictMapRule(f ruleset.Field, m string) ruleset.Rule {
	return newRule(ruleset.VerdictMap{Fields: []ruleset.Field{f}, Map: m})
}

func notInSet(f ruleset.Field, set string) ruleset.Lookup {
	return ruleset.Lookup{Fields: []ruleset.Field{f}, Op: ruleset.NotEqual, Set: set}
}

func inSet(set string, fs ...ruleset.Field) ruleset.Lookup {
	return ruleset.Lookup{Fields: fs, Op: ruleset.Equal, Set: set}
}

// perMeshDevice returns one rule for each WireGuard device.
func perMeshDevice(build func(device string) ruleset.Rule) []ruleset.Rule {
	var rules []ruleset.Rule
	for _, device := range Devices {
		rules = append(rules, build(device))
	}
	return rules
}

// guardChains returns the chains that enforce three rules regardless of policy: pod traffic enters and leaves the node
// only through the mesh or the pod's own veth, a pod sends only from its own addresses, and an interface that is not
// open passes nothing. Nearly all packets belong to open pods, so the first rules accept those with one set lookup,
// which costs no more than comparing an interface name.
func guardChains() []ruleset.Chain {
	veths := VethPrefix + "*"
	return []ruleset.Chain{
		baseChain("prerouting", ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityRaw}, slices.Concat(
			[]ruleset.Rule{
				// Check this before another table's DNAT can redirect the packet: services on the loopback address are
				// only for the node.
				gotoRule(chainFromPod, ruleset.ToLoopback{}, inInterface(veths)),
				acceptRule(inSet(ruleset.SetPods4, ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource)),
				gotoRule(chainFromPod, inInterface(veths)),
			},
			perMeshDevice(func(device string) ruleset.Rule { return gotoRule(chainFromMesh, inInterface(device)) }),
			[]ruleset.Rule{
				// Traffic from the node to itself. A local process that forges another source IP is dropped like any
				// other sender.
				acceptRule(inInterface("lo"), inSet(ruleset.SetMesh4, ruleset.IPSource)),
				acceptRule(inInterface("lo"), inSet(ruleset.SetMesh6, ruleset.IP6Source)),
				// RSTs sent by noConnectionChains
				acceptRule(inInterface("lo"), ruleset.State{States: ruleset.StateRelated}, ruleset.ResetFlag{}),
				dropRule(ComesInClear, inSet(ruleset.SetCluster4, ruleset.IPSource)),
				dropRule(ComesInClear, inSet(ruleset.SetCluster6, ruleset.IP6Source)),
				acceptRule(inInterface("lo")),
				// This runs before DNAT, so NodePort and Service traffic does not have a pod IP as its destination yet.
				dropRule(ComesInClear, inSet(ruleset.SetCluster4, ruleset.IPDestination), notInSet(ruleset.IPSource, ruleset.SetNoMasq4)),
				dropRule(ComesInClear, inSet(ruleset.SetCluster6, ruleset.IP6Destination), notInSet(ruleset.IP6Source, ruleset.SetNoMasq6)),
			},
		)),
		regularChain(chainFromPod, []ruleset.Rule{
			dropRule(Spoofed, inSet(ruleset.SetLoopback, ruleset.IPDestination)),
			dropRule(Spoofed, ruleset.ICMPType{Protocol: 58, Type: icmp6RouterAdvertisement}),
			dropRule(Spoofed, ruleset.ICMPType{Protocol: 58, Type: icmp6Redirect}),
			acceptRule(inSet(ruleset.SetPods6, ruleset.InInterface, ruleset.EtherSource, ruleset.IP6Source)),
			acceptRule(inSet(ruleset.SetOpened, ruleset.InInterface), inSet(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborSolicitation}),
			acceptRule(inSet(ruleset.SetOpened, ruleset.InInterface), inSet(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborAdvertisement}),
			// A single drop would suffice. The first two rules count packets that are not spoofed under their own
			// causes.
			dropRule(NotOpen, notInSet(ruleset.InInterface, ruleset.SetOpened)),
			dropRule(LinkLocal, inSet(ruleset.SetLinkLocal, ruleset.IP6Source)),
			dropRule(Spoofed),
		}),
		regularChain(chainFromMesh, []ruleset.Rule{
			acceptRule(inSet(ruleset.SetOwn4, ruleset.IPDestination)),
			acceptRule(inSet(ruleset.SetOwn6, ruleset.IP6Destination)),
			dropRule(NotHere),
		}),
		baseChain("postrouting", ruleset.Hook{Type: "filter", Name: "postrouting", Priority: priorityLast}, slices.Concat(
			[]ruleset.Rule{acceptRule(inSet(ruleset.SetOpened, ruleset.OutInterface))},
			perMeshDevice(func(device string) ruleset.Rule { return acceptRule(outInterface(device)) }),
			[]ruleset.Rule{
				gotoRule(chainToPod, outInterface(veths)),
				acceptRule(outInterface("lo")),
				dropRule(LeavesInClear, inSet(ruleset.SetCluster4, ruleset.IPDestination)),
				dropRule(LeavesInClear, inSet(ruleset.SetCluster6, ruleset.IP6Destination)),
				// Drop pod packets that were not masqueraded, such as those without a conntrack entry.
				dropRule(Untranslated, inSet(ruleset.SetOwn4, ruleset.IPSource), notInSet(ruleset.IPDestination, ruleset.SetNoMasq4)),
				dropRule(Untranslated, inSet(ruleset.SetOwn6, ruleset.IP6Source), notInSet(ruleset.IP6Destination, ruleset.SetNoMasq6)),
			},
		)),
		regularChain(chainToPod, []ruleset.Rule{dropRule(NotOpen)}),
	}
}

// enforcementChains returns the chains that send every forwarded packet through the client's egress policies and then
// the server's ingress policies. These are two base chains, so that an accept in the first does not skip the second.
// Traffic between a pod and its own node is subject only to the pod's ClusterNetworkPolicy egress rules. Packets of
// established connections take the shortest path, which is one lookup per direction for a pod that no policy selects.
func enforcementChains() []ruleset.Chain {
	veths := VethPrefix + "*"
	return []ruleset.Chain{
		baseChain("forward_egress", ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityFilter}, []ruleset.Rule{
			newRule(ruleset.ClampMSS{}),
			jumpRule(ruleset.ChainFastPath),
			gotoRule(chainSenders, ruleset.State{States: ruleset.StateEstablished}),
			jumpRule(chainMakers, ruleset.Unconfirmed{}),
			jumpRule(chainFarPorts, ruleset.Translated{}, inSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			dropRule(LinkLocal, inSet(ruleset.SetLinkLocal, ruleset.IP6Source)),
			jumpRule(chainUnknownErrors, inInterface(veths), ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			jumpRule(chainClosed, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			jumpRule(chainLost, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
			jumpRule(chainErrors, ruleset.State{States: ruleset.StateRelated}),
			gotoRule(chainSenders),
		}),
		regularChain(chainSenders, append(egressDispatcher().entryRules(), gotoRule(ruleset.ChainStampEgress))),
		baseChain("forward_ingress", ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityIngress}, []ruleset.Rule{
			jumpRule(ruleset.ChainFastPath),
			jumpRule(chainErrors, ruleset.State{States: ruleset.StateRelated}),
			// The postrouting hook also checks that the interface is open, but this check must precede the policies.
			// Otherwise a packet could find no policies while the interface is closed, and then find it open when it
			// leaves.
			gotoRule(chainReceivers, inSet(ruleset.SetOpened, ruleset.OutInterface)),
			dropRule(NotOpen, outInterface(veths)),
			// Packets between local pods have left this chain already. They need no such check, because no node is
			// behind a veth.
			jumpRule(chainFarPorts, inInterface(veths), inSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			gotoRule(chainReceivers),
		}),
		regularChain(chainReceivers, ingressPolicyRules()),
		inputChain(),
		baseChain("output", ruleset.Hook{Type: "filter", Name: "output", Priority: priorityFilter}, []ruleset.Rule{
			newRule(inSet(ruleset.SetTunnels, ruleset.L4Proto, ruleset.SourcePort), ruleset.KeepWhole{}),
			jumpRule(chainErrorKinds, outInterface(veths), ruleset.State{States: ruleset.StateRelated}),
			acceptRule(outInterface(veths), ruleset.ResetFlag{}),
			gotoRule(chainByIPVS, ruleset.Arrived{}),
			// ICMP errors from the node itself always pass, because it may send them on behalf of any router.
			acceptRule(outInterface(veths), ruleset.State{States: ruleset.StateRelated}, ruleset.Protocol{Number: 1}),
			acceptRule(outInterface(veths), ruleset.State{States: ruleset.StateRelated}, ruleset.Protocol{Number: 58}),
			gotoRule(chainOwnNode, outInterface(veths)),
		}),
		regularChain(chainOwnNode, slices.Concat([]ruleset.Rule{
			// The postrouting hook checks this too, but by then the pod may have been attached along with its policies.
			dropRule(NotOpen, outInterface(veths), notInSet(ruleset.OutInterface, ruleset.SetOpened)),
			jumpRule(chainUnjudged, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			jumpRule(chainLostOwn, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
		}, nodeDispatcher().entryRules(), []ruleset.Rule{dropDetached()})),
		regularChain(chainAllowed, []ruleset.Rule{jumpRule(ruleset.ChainStampEgress, ruleset.PriorityNone{}), acceptRule()}),
		regularChain(chainAdmitted, []ruleset.Rule{dropDetached(), jumpRule(ruleset.ChainStampIngress, ruleset.PriorityNone{}), acceptRule()}),
	}
}

// dropDetached returns the rule that drops packets from a veth that is not open. It must follow the lookups of a pod's
// policies: one transaction closes an attachment and removes its policies, so a packet that passed the prerouting hook
// just before it finds none. The postrouting hook does the same for packets to the pod.
func dropDetached() ruleset.Rule {
	return dropRule(NotOpen, inInterface(VethPrefix+"*"), notInSet(ruleset.InInterface, ruleset.SetOpened))
}

// inputChain returns the base chain that protects the node itself, and that sets ArrivedBit on received packets.
func inputChain() ruleset.Chain {
	veths := VethPrefix + "*"
	return baseChain("input", ruleset.Hook{Type: "filter", Name: "input", Priority: priorityFilter}, slices.Concat([]ruleset.Rule{
		newRule(ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "lo"}, ruleset.SetArrived{}),
		jumpRule(ruleset.MapProved4, ruleset.FragmentationNeeded{}),
		jumpRule(ruleset.MapProved6, ruleset.ICMPType{Protocol: 58, Type: icmp6TooBig}),
		jumpRule(chainOwnPorts, inInterface(veths), inSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
		jumpRule(chainOwnPorts, ruleset.Translated{}, inSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
	}, perMeshDevice(func(device string) ruleset.Rule {
		return jumpRule(chainMeshOnly, inInterface(device), inSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort))
	}), []ruleset.Rule{
		jumpRule(chainErrors, ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "lo"}, ruleset.State{States: ruleset.StateRelated}),
		jumpRule(chainUnknownErrors, inInterface(veths), ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
		jumpRule(chainMakers, ruleset.Unconfirmed{}),
	}))
}

// meshNATChain returns the chain that rewrites the source of non-pod traffic into the mesh to this node's mesh IP. Pods
// keep their source IP, even on NodePort connections that kube-proxy would masquerade: an accept would not stop a later
// NAT chain, but a NAT binding to the same address does. The chain uses SNAT instead of masquerade, because a
// masqueraded connection would end when its packets move to the other WireGuard device.
func meshNATChain(mesh []netip.Addr) ruleset.Chain {
	rules := []ruleset.Rule{acceptRule(outInterface(VethPrefix + "*")), acceptRule(outInterface("lo"))}
	for _, address := range mesh {
		source, own := ruleset.IPSource, ruleset.SetOwn4
		if address.Is6() {
			source, own = ruleset.IP6Source, ruleset.SetOwn6
		}
		rules = append(rules, perMeshDevice(func(device string) ruleset.Rule {
			return newRule(outInterface(device), notInSet(source, own), ruleset.SourceNAT{To: address})
		})...)
	}
	for _, keep := range []ruleset.Rule{newRule(inSet(ruleset.SetOwn4, ruleset.IPSource), ruleset.KeepSource{Field: ruleset.IPSource}), newRule(inSet(ruleset.SetOwn6, ruleset.IP6Source), ruleset.KeepSource{Field: ruleset.IP6Source})} {
		rules = append(rules, perMeshDevice(func(device string) ruleset.Rule {
			return newRule(append([]ruleset.Expr{outInterface(device)}, keep.Exprs...)...)
		})...)
	}
	return baseChain(chainMeshNAT, ruleset.Hook{Type: "nat", Name: "postrouting", Priority: prioritySourceNAT}, rules)
}

// masqueradeChain returns the chain that masquerades pod traffic leaving the cluster, unless another table has already
// applied SNAT.
func masqueradeChain() ruleset.Chain {
	rules := []ruleset.Rule{acceptRule(outInterface(VethPrefix + "*")), acceptRule(outInterface("lo"))}
	rules = append(rules, perMeshDevice(func(device string) ruleset.Rule { return acceptRule(outInterface(device)) })...)
	return baseChain("egress_nat", ruleset.Hook{Type: "nat", Name: "postrouting", Priority: priorityMasquerade}, append(rules,
		// Other nodes accept pod source IPs only through the mesh, so traffic to a node IP is masqueraded even if
		// NoMasquerade covers it.
		newRule(inSet(ruleset.SetOwn4, ruleset.IPSource), inSet(ruleset.SetNodes4, ruleset.IPDestination), ruleset.Masquerade{}),
		newRule(inSet(ruleset.SetOwn6, ruleset.IP6Source), inSet(ruleset.SetNodes6, ruleset.IP6Destination), ruleset.Masquerade{}),
		newRule(inSet(ruleset.SetOwn4, ruleset.IPSource), notInSet(ruleset.IPDestination, ruleset.SetCluster4), notInSet(ruleset.IPDestination, ruleset.SetNoMasq4), ruleset.Masquerade{}),
		newRule(inSet(ruleset.SetOwn6, ruleset.IP6Source), notInSet(ruleset.IP6Destination, ruleset.SetCluster6), notInSet(ruleset.IP6Destination, ruleset.SetNoMasq6), ruleset.Masquerade{}),
	))
}

// applyNetwork updates the fixed chains and the address and port sets that depend on the Network.
func (c *Compiler) applyNetwork() {
	var own []netip.Prefix
	var mesh, meshes, all []netip.Addr
	var nodes []netip.Prefix
	for _, n := range c.network.Nodes {
		nodes = append(nodes, n.PodCIDRs...)
		meshes = append(meshes, n.Mesh...)
		all = append(all, n.All()...)
		if n.Name == c.network.Node {
			own, mesh = append(own, n.PodCIDRs...), append(mesh, n.Mesh...)
		}
	}
	c.putGuardChains(mesh)
	for _, chain := range noConnectionChains(c.network) {
		c.desired.putChain(chain)
	}
	c.fillPrefixSets(ruleset.SetCluster4, ruleset.SetCluster6, slices.Concat(c.network.Vacated, nodes))
	home4, home6 := sameNodeKeys(c.network.icmpErrorSourceRanges())
	c.desired.replaceElements(ruleset.SetHome4, home4)
	c.desired.replaceElements(ruleset.SetHome6, home6)
	c.fillPrefixSets(ruleset.SetOwn4, ruleset.SetOwn6, own)
	c.fillAddressSets(ruleset.SetMesh4, ruleset.SetMesh6, mesh)
	c.fillAddressSets(ruleset.SetMeshes4, ruleset.SetMeshes6, meshes)
	c.fillAddressSets(ruleset.SetNodes4, ruleset.SetNodes6, all)
	c.desired.replaceElements(ruleset.SetMeshPorts, c.network.Ports.setKeys())
	c.desired.replaceElements(ruleset.SetTunnels, Ports{WireGuard: c.network.Ports.WireGuard}.setKeys())
	c.fillPrefixSets(ruleset.SetNoMasq4, ruleset.SetNoMasq6, c.network.NoMasquerade)
}

func (c *Compiler) fillPrefixSets(set4, set6 string, ps []netip.Prefix) {
	var four, six []addrRange
	for _, p := range ps {
		if p.Addr().Is4() {
			four = append(four, prefixRange(p))
		} else {
			six = append(six, prefixRange(p))
		}
	}
	c.desired.replaceElements(set4, rangeKeys(four))
	c.desired.replaceElements(set6, rangeKeys(six))
}

func (c *Compiler) fillAddressSets(set4, set6 string, addrs []netip.Addr) {
	keys := map[string][]ruleset.Key{set4: nil, set6: nil}
	for _, addr := range addrs {
		set := byFamily(addr, set4, set6)
		keys[set] = append(keys[set], ruleset.ExactKey(ruleset.AddrPart(addr)))
	}
	c.desired.replaceElements(set4, keys[set4])
	c.desired.replaceElements(set6, keys[set6])
}

func rangeKeys(rs []addrRange) []ruleset.Key {
	var keys []ruleset.Key
	for _, r := range mergeRanges(rs) {
		keys = append(keys, ruleset.IntervalKey(r.keyPart()))
	}
	return keys
}
