package main

// pathMTUMutants returns faults that let forged ICMP errors fragment the tunnel's packets, although probes have
// confirmed a larger path MTU.
func pathMTUMutants() []mutant {
	const fixedChains, datapath = "policy/compile/internal/base/hooks.go", "./policy/internal/datapathtest"
	return []mutant{
		{
			name: "IPv4 ICMP errors below the confirmed path MTU reach the kernel", file: fixedChains, tags: kernelTag,
			right: "rule.Jump(ruleset.ChainConfirmedMTU4, ruleset.FragmentationNeeded{}),", wrong: "",
			pkg: datapath, test: "TestICMPTooBigBelowConfirmedMTUIsIgnored/IPv4", wantOutput: "MTU 1500 is confirmed: an error about",
		},
		{
			name: "ICMPv6 errors below the confirmed path MTU reach the kernel", file: fixedChains, tags: kernelTag,
			right: "rule.Jump(ruleset.ChainConfirmedMTU6, ruleset.ICMPType{Protocol: 58, Type: icmp6TooBig}),", wrong: "",
			pkg: datapath, test: "TestICMPTooBigBelowConfirmedMTUIsIgnored/IPv6", wantOutput: "MTU 1500 is confirmed: an error about",
		},
		{
			name: "an ICMP error that reports exactly the confirmed path MTU is dropped", file: "policy/nft/path_mtu.go", tags: kernelTag,
			right: "&expr.Cmp{Op: expr.CmpOpLt,", wrong: "&expr.Cmp{Op: expr.CmpOpLte,",
			pkg: datapath, test: "TestICMPTooBigBelowConfirmedMTUIsIgnored/IPv4",
		},
		{
			name: "the set of an outdated confirmed path MTU is not deleted", file: "policy/compile/path_mtu.go",
			right: "w.desired.deleteSet(name)", wrong: "",
			pkg: "./policy/compile", test: "TestNewPathMTUsReplaceEarlierOnes",
		},
		{
			name: "routers may fragment the probes of kernel WireGuard", file: fixedChains,
			right: "rule.Jump(chainDontFragment, ruleset.ECT1{}),", wrong: "",
			// Use a unit test, because a kernel test would catch this mutant only on some kernel versions.
			pkg: "./policy/compile", test: "TestNetworkPoliciesMatchGoldenRulesets", wantOutput: "jump set_df",
		},
		{
			name: "a fragmented probe is reassembled and accepted", file: "policy/compile/internal/base/probes.go", tags: kernelTag,
			right: "Priority: priorityBeforeDefrag", wrong: "Priority: priorityRaw",
			pkg: datapath, test: "TestFragmentedMTUProbesAreDropped", wantOutput: "a fragmented probe arrives",
		},
	}
}

// mtuConfirmationMutants returns faults that treat a path MTU as confirmed without a successful probe, or that
// mishandle ICMP errors that report a lower MTU.
func mtuConfirmationMutants() []mutant {
	const pathState = "overlay/path/path_state.go"
	return []mutant{
		{
			name: "a probe that may be fragmented confirms its size", file: pathState,
			right: "return size > 0 && size <= ps.target.CachedMTU", wrong: "return size > 0",
			pkg: "./overlay/path", test: "TestFragmentableProbesDoNotConfirmPathMTU",
		},
		{
			name: "a confirmed MTU stays after the path shrinks", file: pathState,
			right: "if ps.confirmedProbe.size <= p.MTU {", wrong: "if ps.confirmedProbe.size > 0 {",
			pkg: "./overlay/path", test: "TestConfirmedMTUFollowsShrinkingPath",
		},
		{
			name: "a confirmed MTU never expires", file: "overlay/engine/pmtu_evidence.go",
			right: "case now.Sub(p.ConfirmedAt) < confirmationTTL:", wrong: "case p.ConfirmedMTU > 0:",
			pkg: "./overlay/engine", test: "TestConfirmedMTUExpiresUnlessRenewed",
		},
		{
			name: "a peer confirms the MTU of an IP that is not its node's", file: "overlay/engine/peer_index.go",
			right: " || at.Unmap() != l.configured.Addr().Unmap())", wrong: ")",
			pkg: "./overlay/engine", test: "TestConfirmedPathMTUHasUnderlayIPAndOuterPacketSize", wantOutput: "endpoint is another host",
		},
		{
			name: "probes triggered by ICMP errors are not rate limited", file: "overlay/path/mtu_search.go",
			right: "if s.mtu == 0 || s.isBusy() || now.Before(s.recheckAllowedAt) {", wrong: "if s.mtu == 0 || s.isBusy() {",
			pkg: "./overlay/path", test: "TestForgedICMPErrorsDoNotLowerMTU", wantOutput: "probes, at most",
		},
		{
			name: "a disputed path MTU is not probed again", file: pathState,
			right: "ps.search.recheckMTU(now)", wrong: "",
			pkg: "./overlay/path", test: "TestICMPErrorTriggersImmediateMTUProbe",
		},
		{
			name: "the first reading of the ICMP drop counter disputes the path MTU", file: "overlay/engine/pmtu_evidence.go",
			right: "last, known := before[p]; known && dropCounts", wrong: "last := before[p]; dropCounts",
			pkg: "./overlay/engine", test: "TestDroppedICMPErrorTriggersReprobe",
		},
		{
			name: "next-hop neighbor entries are not protected from garbage collection", file: "overlay/wireguard/neighbors.go", tags: kernelTag,
			right: "return setNeighborFlags(hop, entry, netlink.NTF_EXT_LEARNED)", wrong: "return setNeighborFlags(hop, entry, 0)",
			pkg: "./overlay/wireguard", test: "TestNextHopNeighborsArePinnedAndFollowMACChanges", wantOutput: "is not pinned:",
		},
	}
}
