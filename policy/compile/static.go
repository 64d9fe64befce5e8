package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// The fixed chains that others reach.
const (
	allowed   = "allowed"   // a connection that an egress rule accepts: nothing else decides in its direction
	admitted  = "admitted"  // the same for ingress
	senders   = "senders"   // what is forwarded, on its way to its sender's chains
	receivers = "receivers" // the same, on its way to its receiver's
	ownNode   = "own_node"  // between this node and its pods
	unjudged  = "unjudged"  // of these, packets without a connection that could be judged
	closed    = "closed"    // of the others
	lost      = "lost"      // segments of connections that the kernel's table has lost
	lostOwn   = "lost_own"  // of these, between this node and its pods
	fromPod   = "from_pod"  // what comes out of a veth
	fromMesh  = "from_mesh" // what comes out of the mesh
	toPod     = "to_pod"    // what is for a veth that is not open
	meshNAT   = "mesh_nat"
)

// The ICMP types that rules name.
const (
	icmp6TooBig                = 2
	icmp6RouterAdvertisement   = 134
	icmp6NeighborSolicitation  = 135
	icmp6NeighborAdvertisement = 136
	icmp6Redirect              = 137
)

// Where the base chains stand: the guards before connection tracking and after NAT. A chain that gets another priority needs
// another name, or an upgrade replaces the whole table and loses the addresses learned from DNS.
const (
	priorityPieces     = -450 // before the kernel joins fragments, at -400
	priorityRaw        = -300
	priorityReserved   = -190 // before others' DNAT at -100; NAT chains must come after conntrack, at -200
	priorityFilter     = 0
	priorityIngress    = 1
	prioritySourceNAT  = 99  // before others' 100: of equals, who registered first is first
	priorityMasquerade = 140 // after administrators' SNAT rules: iptables has them at 100, firewalld at 110
	priorityLast       = 150
)

// static makes the sets and chains that every ruleset has.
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

// onMesh is a rule for each of the mesh's devices.
func onMesh(on func(device string) ruleset.Rule) []ruleset.Rule {
	var rules []ruleset.Rule
	for _, device := range Devices {
		rules = append(rules, on(device))
	}
	return rules
}

// guardChains hold what is true with or without policies. Pod traffic enters and leaves this node by the mesh or by the
// pod's own veth; a pod sends under its own addresses; an attachment that is not open passes nothing. What open pods send and
// receive is nearly everything, and so the first rules of a chain let it pass: to load and compare an interface's name costs as
// much as to look it up.
func guardChains() []ruleset.Chain {
	veths := VethPrefix + "*"
	return []ruleset.Chain{
		base("prerouting", ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityRaw}, slices.Concat(
			[]ruleset.Rule{
				// Before somebody's DNAT can lead it elsewhere: what is published on the node's loopback is the node's.
				to(fromPod, ruleset.ToLoopback{}, in(veths)),
				accept(isIn(ruleset.SetPods4, ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource)),
				to(fromPod, in(veths)),
			},
			onMesh(func(device string) ruleset.Rule { return to(fromMesh, in(device)) }),
			[]ruleset.Rule{
				// The node to itself. A process of this node that forges another source is nobody's voice but its own.
				accept(in("lo"), isIn(ruleset.SetMesh4, ruleset.IPSource)),
				accept(in("lo"), isIn(ruleset.SetMesh6, ruleset.IP6Source)),
				accept(in("lo"), ruleset.State{States: ruleset.StateRelated}, ruleset.ResetFlag{}), // the kernel's own, see forgottenChains
				drop(isIn(ruleset.SetCluster4, ruleset.IPSource)),
				drop(isIn(ruleset.SetCluster6, ruleset.IP6Source)),
				accept(in("lo")),
				// Before DNAT: what comes by a port of a node or a Service bears another destination here.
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
			// One drop would do: three count what is no forgery by themselves.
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
				// Whatever NAT did not take for masquerading, such as a packet that belongs to no connection.
				drop(isIn(ruleset.SetOwn4, ruleset.IPSource), notIn(ruleset.IPDestination, ruleset.SetNoMasq4)),
				drop(isIn(ruleset.SetOwn6, ruleset.IP6Source), notIn(ruleset.IP6Destination, ruleset.SetNoMasq6)),
			},
		)),
		regular(toPod, []ruleset.Rule{drop()}),
	}
}

// policyChains lead every forwarded packet through its sender's chains, and then through its receiver's: two base chains,
// so that an accept in the one ends that one only. What a pod and its own node say to each other only the sender's
// ClusterNetworkPolicies judge. What belongs to an open connection, which is nearly everything, takes the shortest way
// there, and costs a pod that no policy isolates one look-up in each direction.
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
			// Here too, and not only where packets leave, and before the policies: a packet that found none while the
			// attachment was closed must not find it open where it leaves.
			to(receivers, isIn(ruleset.SetOpened, ruleset.OutInterface)),
			drop(out(veths)),
			// No node is behind a pod's veth: what goes from pod to pod of this node need not be asked.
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
			// The node may say on behalf of any router what it likes.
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

// dropDetached must follow the lookups of a pod's policies. One transaction closes an attachment and removes its policies, so a packet
// that passed the prerouting hook just before it finds none. The postrouting hook does the same for packets to the pod.
func dropDetached() ruleset.Rule {
	return drop(in(VethPrefix+"*"), notIn(ruleset.InInterface, ruleset.SetOpened))
}

// inputChain guards the node itself, and notes what arrived.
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

// natChain hides what the node sends into the mesh behind its mesh addresses.
// A pod keeps its own into the mesh, also by a node port that kube-proxy would masquerade: an accept here
// stops no later chain, but a source that is bound does. The mesh addresses are written out: a masqueraded connection would end when its packets change to another device
// of the mesh.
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

// masqueradeChain hides what leaves the cluster behind the node's address, unless another table has translated its source.
func masqueradeChain() ruleset.Chain {
	rules := []ruleset.Rule{accept(out(VethPrefix + "*")), accept(out("lo"))}
	rules = append(rules, onMesh(func(device string) ruleset.Rule { return accept(out(device)) })...)
	return base("egress_nat", ruleset.Hook{Type: "nat", Name: "postrouting", Priority: priorityMasquerade}, append(rules,
		// Other nodes hear pods by the mesh alone, and so this node in their place, though pods may show themselves there.
		rule(isIn(ruleset.SetOwn4, ruleset.IPSource), isIn(ruleset.SetNodes4, ruleset.IPDestination), ruleset.Masquerade{}),
		rule(isIn(ruleset.SetOwn6, ruleset.IP6Source), isIn(ruleset.SetNodes6, ruleset.IP6Destination), ruleset.Masquerade{}),
		rule(isIn(ruleset.SetOwn4, ruleset.IPSource), notIn(ruleset.IPDestination, ruleset.SetCluster4), notIn(ruleset.IPDestination, ruleset.SetNoMasq4), ruleset.Masquerade{}),
		rule(isIn(ruleset.SetOwn6, ruleset.IP6Source), notIn(ruleset.IP6Destination, ruleset.SetCluster6), notIn(ruleset.IP6Destination, ruleset.SetNoMasq6), ruleset.Masquerade{}),
	))
}

// fillNetwork fills the sets of address ranges.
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
