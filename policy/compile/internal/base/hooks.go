package base

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// guardChains returns the chains that enforce three rules regardless of policy:
//   - Pod traffic enters and leaves the node only through the mesh or the pod's own veth.
//   - A pod sends only from its own addresses.
//   - A pod's veth passes nothing until it is in the set of opened (unblocked) interfaces.
//
// Most packets do not reach these rules, because those of [Shortcuts] precede them.
func guardChains(outsideMesh []ruleset.Rule) []ruleset.Chain {
	veths := VethPrefix + "*"
	return []ruleset.Chain{
		rule.BaseChain("prerouting", ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityRaw}, slices.Concat(
			[]ruleset.Rule{
				// Check this before another table's DNAT can redirect the packet: services on the loopback address are
				// only for the node.
				rule.Goto(chainFromPod, ruleset.ToLoopback{}, rule.InInterface(veths)),
				rule.Accept(rule.InSet(ruleset.SetPods4, ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource)),
				rule.Goto(chainFromPod, rule.InInterface(veths)),
			},
			perMeshDevice(func(device string) ruleset.Rule { return rule.Goto(ChainFromMesh, rule.InInterface(device)) }),
			[]ruleset.Rule{
				// Traffic from the node to itself. A local process that forges another source IP is dropped like any
				// other sender.
				rule.Accept(rule.InInterface("lo"), rule.InSet(ruleset.SetLocalMeshIPs4, ruleset.IPSource)),
				rule.Accept(rule.InInterface("lo"), rule.InSet(ruleset.SetLocalMeshIPs6, ruleset.IP6Source)),
				// Accept the TCP RSTs that NoConntrackChains generate.
				rule.Accept(rule.InInterface("lo"), ruleset.State{States: ruleset.StateRelated}, ruleset.ResetFlag{}),
				rule.Drop(CleartextIn, rule.InSet(ruleset.SetCluster4, ruleset.IPSource)),
				rule.Drop(CleartextIn, rule.InSet(ruleset.SetCluster6, ruleset.IP6Source)),
				rule.Accept(rule.InInterface("lo")),
				// This runs before DNAT, so NodePort and Service traffic does not have a pod IP as its destination yet.
				rule.Drop(CleartextIn, rule.InSet(ruleset.SetCluster4, ruleset.IPDestination), rule.NotInSet(ruleset.IPSource, ruleset.SetNoMasq4)),
				rule.Drop(CleartextIn, rule.InSet(ruleset.SetCluster6, ruleset.IP6Destination), rule.NotInSet(ruleset.IP6Source, ruleset.SetNoMasq6)),
			},
		)),
		rule.RegularChain(chainFromPod, []ruleset.Rule{
			rule.Drop(Spoofed, rule.InSet(ruleset.SetLoopback, ruleset.IPDestination)),
			rule.Drop(Spoofed, ruleset.ICMPType{Protocol: 58, Type: ICMP6RouterAdvertisement}),
			rule.Drop(Spoofed, ruleset.ICMPType{Protocol: 58, Type: ICMP6Redirect}),
			rule.Accept(rule.InSet(ruleset.SetPods6, ruleset.InInterface, ruleset.EtherSource, ruleset.IP6Source)),
			rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface), rule.InSet(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborSolicitation}),
			rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface), rule.InSet(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborAdvertisement}),
			// A single drop rule would suffice. The first two rules exist only so that packets that are not spoofed are
			// counted under the right cause.
			rule.Drop(InterfaceBlocked, rule.NotInSet(ruleset.InInterface, ruleset.SetUnblocked)),
			rule.Drop(LinkLocal, rule.InSet(ruleset.SetLinkLocal, ruleset.IP6Source)),
			rule.Drop(Spoofed),
		}),
		rule.RegularChain(ChainFromMesh, []ruleset.Rule{
			rule.Accept(rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPDestination)),
			rule.Accept(rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Destination)),
			rule.Drop(NotLocal),
		}),
		rule.BaseChain("postrouting", ruleset.Hook{Type: "filter", Name: "postrouting", Priority: priorityLast}, slices.Concat(
			// Testing the link type first saves the lookup for packets into the tunnel.
			[]ruleset.Rule{rule.Accept(ruleset.ToEthernet{}, rule.InSet(ruleset.SetUnblocked, ruleset.OutInterface))},
			perMeshDevice(func(device string) ruleset.Rule { return rule.Accept(rule.OutInterface(device)) }),
			[]ruleset.Rule{rule.Goto(ChainToPod, rule.OutInterface(veths)), rule.Accept(rule.OutInterface("lo"))},
			outsideMesh,
			[]ruleset.Rule{
				rule.Drop(CleartextOut, rule.InSet(ruleset.SetCluster4, ruleset.IPDestination)),
				rule.Drop(CleartextOut, rule.InSet(ruleset.SetCluster6, ruleset.IP6Destination)),
				// Drop pod packets that were not masqueraded, such as those without a conntrack entry.
				rule.Drop(Untranslated, rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), rule.NotInSet(ruleset.IPDestination, ruleset.SetNoMasq4)),
				rule.Drop(Untranslated, rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Source), rule.NotInSet(ruleset.IP6Destination, ruleset.SetNoMasq6)),
			},
		)),
		rule.RegularChain(ChainToPod, []ruleset.Rule{rule.Drop(InterfaceBlocked)}),
	}
}

// enforcementChains returns the chains that send every forwarded packet through the client's egress policies and then,
// from IngressHookChains, through the server's ingress policies.
// Traffic between a pod and its own node is subject only to the pod's egress policies. Packets of
// established connections take the shortest path, which is one lookup per direction for a pod that no policy selects.
func enforcementChains() []ruleset.Chain {
	veths := VethPrefix + "*"
	return []ruleset.Chain{
		rule.BaseChain("forward_egress", ruleset.Hook{Type: "filter", Name: "forward", Priority: priorityFilter}, []ruleset.Rule{
			rule.Jump(chainClampMSS, ruleset.SYNFlag{}),
			rule.Jump(ruleset.ChainFastPath),
			rule.Goto(chainEgressDispatch, ruleset.State{States: ruleset.StateEstablished}),
			rule.Jump(ChainRateLimits, ruleset.Unconfirmed{}),
			rule.Jump(chainMeshPortsForward, ruleset.HasDNAT{}, rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
			rule.Drop(LinkLocal, rule.InSet(ruleset.SetLinkLocal, ruleset.IP6Source)),
			rule.Jump(chainUntrackedICMPErrors, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}, rule.InInterface(veths)),
			rule.Jump(chainForwardNoConntrack, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			rule.Jump(chainForwardLostTCP, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
			rule.Jump(ChainICMPErrors, ruleset.State{States: ruleset.StateRelated}),
			rule.Goto(chainEgressDispatch),
		}),
		// Clamping costs a route lookup. Two local pods do not need it, because each announces an MSS that fits its veth.
		rule.RegularChain(chainClampMSS, []ruleset.Rule{
			rule.Return(ruleset.ToEthernet{}, rule.InInterface(veths), rule.OutInterface(veths)),
			rule.New(ruleset.ClampMSS{}),
		}),
		rule.RegularChain(chainEgressDispatch, append(egressDispatcher().entryRules(), rule.Goto(ruleset.ChainMarkEgress))),
		rule.RegularChain(chainIngressDispatch, ingressPolicyRules()),
		inputChain(),
		rule.BaseChain("output", ruleset.Hook{Type: "filter", Name: "output", Priority: priorityFilter}, []ruleset.Rule{
			rule.Jump(chainDontFragment, ruleset.ECT1{}),
			rule.Shortcut(rule.Accept(ruleset.Mark{Mask: ruleset.ArrivedBit}, ruleset.Interface{Field: ruleset.OutInterface, Op: ruleset.NotEqual, Name: veths})),
			rule.Jump(ChainICMPErrorTypes, rule.OutInterface(veths), ruleset.State{States: ruleset.StateRelated}),
			rule.Accept(rule.OutInterface(veths), ruleset.ResetFlag{}),
			rule.Goto(chainIPVSEgress, ruleset.Arrived{}),
			// ICMP errors from the node itself always pass, because it may send them on behalf of any router.
			rule.Accept(rule.OutInterface(veths), ruleset.State{States: ruleset.StateRelated}, ruleset.Protocol{Number: 1}),
			rule.Accept(rule.OutInterface(veths), ruleset.State{States: ruleset.StateRelated}, ruleset.Protocol{Number: 58}),
			rule.Goto(chainPodHostTraffic, rule.OutInterface(veths)),
		}),
		rule.RegularChain(chainDontFragment, []ruleset.Rule{rule.New(rule.InSet(ruleset.SetWireGuardPorts, ruleset.L4Proto, ruleset.SourcePort), ruleset.SetDontFragment{})}),
		rule.RegularChain(chainPodHostTraffic, slices.Concat([]ruleset.Rule{
			// The postrouting hook also drops packets for a blocked interface, but that is too late: the pod could be
			// attached in between, and the packet would have skipped its policies.
			rule.Drop(InterfaceBlocked, rule.OutInterface(veths), rule.NotInSet(ruleset.OutInterface, ruleset.SetUnblocked)),
			rule.Jump(chainHostNoConntrack, ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
			rule.Jump(chainHostLostTCP, ruleset.State{States: ruleset.StateNew}, ruleset.NotSYN{}),
			redirectedDNSRule(),
		}, egressDispatcher().entryRules(), []ruleset.Rule{dropFromBlockedVeth()})),
		rule.RegularChain(ChainEgressAccept, []ruleset.Rule{rule.Jump(ruleset.ChainMarkEgress, ruleset.ClearPriority{}), rule.Accept()}),
		rule.RegularChain(ChainIngressAccept, []ruleset.Rule{dropFromBlockedVeth(), rule.Jump(ruleset.ChainMarkIngress, ruleset.ClearPriority{}), rule.Accept()}),
		rule.RegularChain(ChainFirstPassAccept, []ruleset.Rule{rule.New(ruleset.SetArrived{})}),
	}
}

// dropFromBlockedVeth returns the rule that drops packets from a blocked pod veth. The rule must come after the policy
// lookups: one transaction blocks a pod's veth and removes its policies, so a packet that passed prerouting just before
// that transaction finds no policies and would be accepted. The postrouting hook does the same for packets to the pod.
func dropFromBlockedVeth() ruleset.Rule {
	return rule.Drop(InterfaceBlocked, rule.InInterface(VethPrefix+"*"), rule.NotInSet(ruleset.InInterface, ruleset.SetUnblocked))
}

// inputChain returns the base chain that protects the node itself. It also sets ArrivedBit in the mark of received
// packets, so that the output hook can recognize packets that IPVS forwards.
func inputChain() ruleset.Chain {
	veths := VethPrefix + "*"
	return rule.BaseChain("input", ruleset.Hook{Type: "filter", Name: "input", Priority: priorityFilter}, slices.Concat([]ruleset.Rule{
		rule.New(ruleset.NotFromLoopback{}, ruleset.SetArrived{}),
		// An ICMP error is never in the established state.
		rule.Shortcut(rule.Accept(ruleset.State{States: ruleset.StateEstablished}, ruleset.NoDNAT{}, notKithInterface(ruleset.InInterface))),
		rule.Jump(ruleset.ChainConfirmedMTU4, ruleset.FragmentationNeeded{}),
		rule.Jump(ruleset.ChainConfirmedMTU6, ruleset.ICMPType{Protocol: 58, Type: icmp6TooBig}),
		rule.Jump(chainMeshPortsInput, rule.InInterface(veths), rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
		rule.Jump(chainMeshPortsInput, ruleset.HasDNAT{}, rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),
	}, perMeshDevice(func(device string) ruleset.Rule {
		return rule.Jump(ChainMeshOnly, rule.InInterface(device), rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort))
	}), []ruleset.Rule{
		rule.Jump(ChainICMPErrors, ruleset.Interface{Field: ruleset.InInterface, Op: ruleset.NotEqual, Name: "lo"}, ruleset.State{States: ruleset.StateRelated}),
		rule.Jump(chainUntrackedICMPErrors, rule.InInterface(veths), ruleset.State{States: ruleset.StateInvalid | ruleset.StateUntracked}),
		rule.Jump(ChainRateLimits, ruleset.Unconfirmed{}),
	}))
}

// meshNATChain returns the chain that rewrites the source of non-pod traffic entering the mesh to this node's mesh IP.
//
// Pods keep their source IP, even on NodePort connections that kube-proxy would masquerade. For that, the chain SNATs
// them to their own address, because an existing NAT binding stops later NAT chains, whereas an accept does not. The
// chain uses SNAT instead of masquerade, because a masqueraded connection would end when its packets move to the other
// WireGuard device.
func meshNATChain(mesh []netip.Addr) ruleset.Chain {
	rules := []ruleset.Rule{rule.Accept(rule.OutInterface(VethPrefix + "*")), rule.Accept(rule.OutInterface("lo"))}
	for _, address := range mesh {
		source, own := ruleset.IPSource, ruleset.SetLocalPodCIDRs4
		if address.Is6() {
			source, own = ruleset.IP6Source, ruleset.SetLocalPodCIDRs6
		}
		rules = append(rules, perMeshDevice(func(device string) ruleset.Rule {
			return rule.New(rule.OutInterface(device), rule.NotInSet(source, own), ruleset.SourceNAT{To: address})
		})...)
	}
	for _, keep := range []ruleset.Rule{rule.New(rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), ruleset.KeepSource{Field: ruleset.IPSource}), rule.New(rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Source), ruleset.KeepSource{Field: ruleset.IP6Source})} {
		rules = append(rules, perMeshDevice(func(device string) ruleset.Rule {
			return rule.New(append([]ruleset.Expr{rule.OutInterface(device)}, keep.Exprs...)...)
		})...)
	}
	return rule.BaseChain(ChainMeshNAT, ruleset.Hook{Type: "nat", Name: "postrouting", Priority: prioritySourceNAT}, rules)
}

// masqueradeChain returns the chain that masquerades pod traffic leaving the cluster, unless another table has already
// applied SNAT.
func masqueradeChain() ruleset.Chain {
	rules := []ruleset.Rule{rule.Accept(rule.OutInterface(VethPrefix + "*")), rule.Accept(rule.OutInterface("lo"))}
	rules = append(rules, perMeshDevice(func(device string) ruleset.Rule { return rule.Accept(rule.OutInterface(device)) })...)
	return rule.BaseChain("egress_nat", ruleset.Hook{Type: "nat", Name: "postrouting", Priority: priorityMasquerade}, append(rules,
		// Other nodes accept pod source IPs only through the mesh, so traffic to a node IP is masqueraded even if
		// NoMasquerade covers it.
		rule.New(rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), rule.InSet(ruleset.SetNodes4, ruleset.IPDestination), ruleset.Masquerade{}),
		rule.New(rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Source), rule.InSet(ruleset.SetNodes6, ruleset.IP6Destination), ruleset.Masquerade{}),
		rule.New(rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), rule.NotInSet(ruleset.IPDestination, ruleset.SetCluster4), rule.NotInSet(ruleset.IPDestination, ruleset.SetNoMasq4), ruleset.Masquerade{}),
		rule.New(rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Source), rule.NotInSet(ruleset.IP6Destination, ruleset.SetCluster6), rule.NotInSet(ruleset.IP6Destination, ruleset.SetNoMasq6), ruleset.Masquerade{}),
	))
}
