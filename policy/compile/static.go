package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// Names of fixed chains.
const (
	allowed   = "allowed"   // final accept for packets that the egress policies allow
	admitted  = "admitted"  // final accept for packets that the ingress policies allow
	senders   = "senders"   // dispatches forwarded packets to the client's egress policies
	receivers = "receivers" // dispatches forwarded packets to the server's ingress policies
	ownNode   = "own_node"  // traffic between this node and its pods
	unjudged  = "unjudged"  // invalid or untracked packets between this node and its pods
	closed    = "closed"    // invalid or untracked packets that are forwarded
	lost      = "lost"      // forwarded TCP segments of connections that conntrack has lost
	lostOwn   = "lost_own"  // like chainLost, between this node and its pods
	fromPod   = "from_pod"  // anti-spoofing checks for packets from a pod's veth
	fromMesh  = "from_mesh" // packets from the WireGuard devices
	toPod     = "to_pod"    // drops packets for a veth that is not open
	meshNAT   = "mesh_nat"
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
	priorityPieces     = -450 // before the kernel reassembles fragments, at -400
	priorityRaw        = -300
	priorityReserved   = -190 // before other tables' DNAT at -100; NAT chains must come after conntrack, at -200
	priorityFilter     = 0
	priorityIngress    = 1
	prioritySourceNAT  = 99  // before other tables' SNAT at 100; a tie would depend on registration order
	priorityMasquerade = 140 // after administrators' SNAT rules: iptables has them at 100, firewalld at 110
	priorityLast       = 150
)

// putFixedObjects adds the sets and chains that every ruleset has.
func (w *desired) static() {
	for _, s := range ruleset.FixedSets() {
		w.putSet(s)
	}
	for _, c := range slices.Concat(
		guardChains(), policyChains(), dispatchChains(), errorChains(), ipvsChains(), portChains(), reservedPortChains(), limitChains(), fastPathChains(), forgottenChains(Network{}),
		[]ruleset.Chain{untrackedChain(), piecesChain(), regular(ruleset.MapProved4, nil), regular(ruleset.MapProved6, nil), natChain(nil), masqueradeChain()},
	) {
		w.putChain(c)
	}
	w.put(ruleset.SetLoopback, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("127.0.0.0/8")).part()), ruleset.Value{})
	w.put(ruleset.SetLinkLocal, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("fe80::/10")).part()), ruleset.Value{})
	w.put(ruleset.SetLinkLocal, ruleset.IntervalKey(ruleset.AddrPart(netip.IPv6Unspecified())), ruleset.Value{})
}

func in(name string) ruleset.Interface {
	return ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.Equal, Name: name}
}

func out(name string) ruleset.Interface {
	return ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.Equal, Name: name}
}

func decide(f ruleset.Field, m string) ruleset.Rule {
	return rule(ruleset.VerdictMap{Fields: []ruleset.Field{f}, Map: m})
}

func notIn(f ruleset.Field, set string) ruleset.Lookup {
	return ruleset.Lookup{Fields: []ruleset.Field{f}, Op: ruleset.NotEqual, Set: set}
}

func isIn(set string, fs ...ruleset.Field) ruleset.Lookup {
	return ruleset.Lookup{Fields: fs, Op: ruleset.Equal, Set: set}
}

// perMeshDevice returns one rule for each WireGuard device.
func onMesh(on func(device string) ruleset.Rule) []ruleset.Rule {
	var rules []ruleset.Rule
	for _, device := range Devices {
		rules = append(rules, on(device))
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
		base("prerouting", ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityRaw}, slices.Concat(
			[]ruleset.Rule{
				// Check this before another table's DNAT can redirect the packet: services on the loopback address are
				// only for the node.
				to(fromPod, ruleset.ToLoopback{}, in(veths)),
				accept(isIn(ruleset.SetPods4, ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource)),
				to(fromPod, in(veths)),
			},
			onMesh(func(device string) ruleset.Rule { return to(fromMesh, in(device)) }),
			[]ruleset.Rule{
				// Traffic from the node to itself. A local process that forges another source IP is dropped like any
				// other sender.
				accept(in("lo"), isIn(ruleset.SetMesh4, ruleset.IPSource)),
				accept(in("lo"), isIn(ruleset.SetMesh6, ruleset.IP6Source)),
				// RSTs sent by noConnectionChains
				accept(in("lo"), ruleset.State{States: ruleset.StateRelated}, ruleset.ResetFlag{}),
				drop(isIn(ruleset.SetCluster4, ruleset.IPSource)),
				drop(isIn(ruleset.SetCluster6, ruleset.IP6Source)),
				accept(in("lo")),
				// This runs before DNAT, so NodePort and Service traffic does not have a pod IP as its destination yet.
				drop(isIn(ruleset.SetCluster4, ruleset.IPDestination), notIn(ruleset.IPSource, ruleset.SetNoMasq4)),
				drop(isIn(ruleset.SetCluster6, ruleset.IP6Destination), notIn(ruleset.IP6Source, ruleset.SetNoMasq6)),
			},
		)),
		regular(fromPod, []ruleset.Rule{
			drop(isIn(ruleset.SetLoopback, ruleset.IPDestination)),
			drop(ruleset.ICMPType{Protocol: 58, Type: icmp6RouterAdvertisement}),
			drop(ruleset.ICMPType{Protocol: 58, Type: icmp6Redirect}),
			accept(isIn(ruleset.SetPods6, ruleset.InInterface, ruleset.EtherSource, ruleset.IP6Source)),
			accept(isIn(ruleset.SetOpened, ruleset.InInterface), isIn(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborSolicitation}),
			accept(isIn(ruleset.SetOpened, ruleset.InInterface), isIn(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborAdvertisement}),
			// A single drop would suffice. The first two rules count packets that are not spoofed under their own
			// causes.
			drop(notIn(ruleset.InInterface, ruleset.SetOpened)),
			drop(isIn(ruleset.SetLinkLocal, ruleset.IP6Source)),
			drop(),
		}),
		regular(fromMesh, []ruleset.Rule{
			accept(isIn(ruleset.SetOwn4, ruleset.IPDestination)),
			accept(isIn(ruleset.SetOwn6, ruleset.IP6Destination)),
			drop(),
		}),
		base("postrouting", ruleset.Hook{Type: "filter", Name: "postrouting", Priority: priorityLast}, slices.Concat(
			[]ruleset.Rule{accept(isIn(ruleset.SetOpened, ruleset.OutInterface))},
			onMesh(func(device string) ruleset.Rule { return accept(out(device)) }),
			[]ruleset.Rule{
				to(toPod, out(veths)),
				accept(out("lo")),
				drop(isIn(ruleset.SetCluster4, ruleset.IPDestination)),
				drop(isIn(ruleset.SetCluster6, ruleset.IP6Destination)),
				// Drop pod packets that were not masqueraded, such as those without a conntrack entry.
				drop(isIn(ruleset.SetOwn4, ruleset.IPSource), notIn(ruleset.IPDestination, ruleset.SetNoMasq4)),
				drop(isIn(ruleset.SetOwn6, ruleset.IP6Source), notIn(ruleset.IP6Destination, ruleset.SetNoMasq6)),
			},
		)),
		regular(toPod, []ruleset.Rule{drop()}),
	}
}

// enforcementChains returns the chains that send every forwarded packet through the client's egress policies and then
// the server's ingress policies. These are two base chains, so that an accept in the first does not skip the second.
// Traffic between a pod and its own node is subject only to the pod's ClusterNetworkPolicy egress rules. Packets of
// established connections take the shortest path, which is one lookup per direction for a pod that no policy selects.
func policyChains() []ruleset.Chain {
	veths := VethPrefix + "*"
	return []ruleset.Chain{
		base("forward_egress", ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityFilter}, []ruleset.Rule{
			rule(ruleset.ClampMSS{}),
			call(ruleset.ChainFastPath),
			to(senders, ruleset.State{States: ruleset.StateEstablished}),
			call(makers, ruleset.Unconfirmed{}),
			call(farPorts, ruleset.Translated{}, isIn(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			drop(isIn(ruleset.SetLinkLocal, ruleset.IP6Source)),
			call(unknownErrors, in(veths), ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			call(closed, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			call(lost, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
			call(errors, ruleset.State{States: ruleset.StateRelated}),
			to(senders),
		}),
		regular(senders, append(egressDispatcher().enter(), to(ruleset.ChainStampEgress))),
		base("forward_ingress", ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityIngress}, []ruleset.Rule{
			call(ruleset.ChainFastPath),
			call(errors, ruleset.State{States: ruleset.StateRelated}),
			// The postrouting hook also checks that the interface is open, but this check must precede the policies.
			// Otherwise a packet could find no policies while the interface is closed, and then find it open when it
			// leaves.
			to(receivers, isIn(ruleset.SetOpened, ruleset.OutInterface)),
			drop(out(veths)),
			// Packets between local pods have left this chain already. They need no such check, because no node is
			// behind a veth.
			call(farPorts, in(veths), isIn(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			to(receivers),
		}),
		regular(receivers, toReceivers()),
		inputChain(),
		base("output", ruleset.Hook{Type: "filter", Name: "output", Priority: priorityFilter}, []ruleset.Rule{
			rule(isIn(ruleset.SetTunnels, ruleset.L4Proto, ruleset.SourcePort), ruleset.KeepWhole{}),
			call(errorKinds, out(veths), ruleset.State{States: ruleset.StateRelated}),
			accept(out(veths), ruleset.ResetFlag{}),
			to(byIPVS, ruleset.Arrived{}),
			// ICMP errors from the node itself always pass, because it may send them on behalf of any router.
			accept(out(veths), ruleset.State{States: ruleset.StateRelated}, ruleset.Protocol{Number: 1}),
			accept(out(veths), ruleset.State{States: ruleset.StateRelated}, ruleset.Protocol{Number: 58}),
			to(ownNode, out(veths)),
		}),
		regular(ownNode, slices.Concat([]ruleset.Rule{
			// The postrouting hook checks this too, but by then the pod may have been attached along with its policies.
			drop(out(veths), notIn(ruleset.OutInterface, ruleset.SetOpened)),
			call(unjudged, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			call(lostOwn, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
		}, nodeDispatcher().enter(), []ruleset.Rule{dropDetached()})),
		regular(allowed, []ruleset.Rule{call(ruleset.ChainStampEgress, ruleset.PriorityNone{}), accept()}),
		regular(admitted, []ruleset.Rule{dropDetached(), call(ruleset.ChainStampIngress, ruleset.PriorityNone{}), accept()}),
	}
}

// dropDetached returns the rule that drops packets from a veth that is not open. It must follow the lookups of a pod's
// policies: one transaction closes an attachment and removes its policies, so a packet that passed the prerouting hook
// just before it finds none. The postrouting hook does the same for packets to the pod.
func dropDetached() ruleset.Rule {
	return drop(in(VethPrefix+"*"), notIn(ruleset.InInterface, ruleset.SetOpened))
}

// inputChain returns the base chain that protects the node itself, and that sets ArrivedBit on received packets.
func inputChain() ruleset.Chain {
	veths := VethPrefix + "*"
	return base("input", ruleset.Hook{Type: "filter", Name: "input", Priority: priorityFilter}, slices.Concat([]ruleset.Rule{
		rule(ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "lo"}, ruleset.SetArrived{}),
		call(ruleset.MapProved4, ruleset.FragmentationNeeded{}),
		call(ruleset.MapProved6, ruleset.ICMPType{Protocol: 58, Type: icmp6TooBig}),
		call(ownPorts, in(veths), isIn(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
		call(ownPorts, ruleset.Translated{}, isIn(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
	}, onMesh(func(device string) ruleset.Rule {
		return call(meshOnly, in(device), isIn(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort))
	}), []ruleset.Rule{
		call(errors, ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "lo"}, ruleset.State{States: ruleset.StateRelated}),
		call(unknownErrors, in(veths), ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
		call(makers, ruleset.Unconfirmed{}),
	}))
}

// meshNATChain returns the chain that rewrites the source of non-pod traffic into the mesh to this node's mesh IP. Pods
// keep their source IP, even on NodePort connections that kube-proxy would masquerade: an accept would not stop a later
// NAT chain, but a NAT binding to the same address does. The chain uses SNAT instead of masquerade, because a
// masqueraded connection would end when its packets move to the other WireGuard device.
func natChain(mesh []netip.Addr) ruleset.Chain {
	rules := []ruleset.Rule{accept(out(VethPrefix + "*")), accept(out("lo"))}
	for _, address := range mesh {
		source, own := ruleset.IPSource, ruleset.SetOwn4
		if address.Is6() {
			source, own = ruleset.IP6Source, ruleset.SetOwn6
		}
		rules = append(rules, onMesh(func(device string) ruleset.Rule {
			return rule(out(device), notIn(source, own), ruleset.SourceNAT{To: address})
		})...)
	}
	for _, keep := range []ruleset.Rule{rule(isIn(ruleset.SetOwn4, ruleset.IPSource), ruleset.KeepSource{Field: ruleset.IPSource}), rule(isIn(ruleset.SetOwn6, ruleset.IP6Source), ruleset.KeepSource{Field: ruleset.IP6Source})} {
		rules = append(rules, onMesh(func(device string) ruleset.Rule {
			return rule(append([]ruleset.Expr{out(device)}, keep.Exprs...)...)
		})...)
	}
	return base(meshNAT, ruleset.Hook{Type: "nat", Name: "postrouting", Priority: prioritySourceNAT}, rules)
}

// masqueradeChain returns the chain that masquerades pod traffic leaving the cluster, unless another table has already
// applied SNAT.
func masqueradeChain() ruleset.Chain {
	rules := []ruleset.Rule{accept(out(VethPrefix + "*")), accept(out("lo"))}
	rules = append(rules, onMesh(func(device string) ruleset.Rule { return accept(out(device)) })...)
	return base("egress_nat", ruleset.Hook{Type: "nat", Name: "postrouting", Priority: priorityMasquerade}, append(rules,
		// Other nodes accept pod source IPs only through the mesh, so traffic to a node IP is masqueraded even if
		// NoMasquerade covers it.
		rule(isIn(ruleset.SetOwn4, ruleset.IPSource), isIn(ruleset.SetNodes4, ruleset.IPDestination), ruleset.Masquerade{}),
		rule(isIn(ruleset.SetOwn6, ruleset.IP6Source), isIn(ruleset.SetNodes6, ruleset.IP6Destination), ruleset.Masquerade{}),
		rule(isIn(ruleset.SetOwn4, ruleset.IPSource), notIn(ruleset.IPDestination, ruleset.SetCluster4), notIn(ruleset.IPDestination, ruleset.SetNoMasq4), ruleset.Masquerade{}),
		rule(isIn(ruleset.SetOwn6, ruleset.IP6Source), notIn(ruleset.IP6Destination, ruleset.SetCluster6), notIn(ruleset.IP6Destination, ruleset.SetNoMasq6), ruleset.Masquerade{}),
	))
}

// applyNetwork updates the fixed chains and the address and port sets that depend on the Network.
func (c *Compiler) fillNetwork() {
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
	c.putGuards(mesh)
	for _, chain := range forgottenChains(c.network) {
		c.want.putChain(chain)
	}
	c.fillPrefixes(ruleset.SetCluster4, ruleset.SetCluster6, slices.Concat(c.network.Vacated, nodes))
	home4, home6 := homes(c.network.errorSources())
	c.want.fill(ruleset.SetHome4, home4)
	c.want.fill(ruleset.SetHome6, home6)
	c.fillPrefixes(ruleset.SetOwn4, ruleset.SetOwn6, own)
	c.fillAddresses(ruleset.SetMesh4, ruleset.SetMesh6, mesh)
	c.fillAddresses(ruleset.SetMeshes4, ruleset.SetMeshes6, meshes)
	c.fillAddresses(ruleset.SetNodes4, ruleset.SetNodes6, all)
	c.want.fill(ruleset.SetMeshPorts, c.network.Ports.keys())
	c.want.fill(ruleset.SetTunnels, Ports{WireGuard: c.network.Ports.WireGuard}.keys())
	c.fillPrefixes(ruleset.SetNoMasq4, ruleset.SetNoMasq6, c.network.NoMasquerade)
}

func (c *Compiler) fillPrefixes(set4, set6 string, ps []netip.Prefix) {
	var four, six []addrRange
	for _, p := range ps {
		if p.Addr().Is4() {
			four = append(four, prefixRange(p))
		} else {
			six = append(six, prefixRange(p))
		}
	}
	c.want.fill(set4, rangeKeys(four))
	c.want.fill(set6, rangeKeys(six))
}

func (c *Compiler) fillAddresses(set4, set6 string, addrs []netip.Addr) {
	keys := map[string][]ruleset.Key{set4: nil, set6: nil}
	for _, addr := range addrs {
		set := byFamily(addr, set4, set6)
		keys[set] = append(keys[set], ruleset.ExactKey(ruleset.AddrPart(addr)))
	}
	c.want.fill(set4, keys[set4])
	c.want.fill(set6, keys[set6])
}

func rangeKeys(rs []addrRange) []ruleset.Key {
	var keys []ruleset.Key
	for _, r := range mergeRanges(rs) {
		keys = append(keys, ruleset.IntervalKey(r.part()))
	}
	return keys
}
