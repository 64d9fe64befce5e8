package main

// addressConflictMutants returns faults that accept a Node's IP or pod CIDR although it belongs to another node or has
// not been verified.
func addressConflictMutants() []mutant {
	const file, pkg = "overlay/grant.go", "./overlay"
	return []mutant{
		{
			name: "grants ignore the IPs in a node's claim", file: file,
			right: "for _, addr := range n.EndpointIPs {", wrong: "for _, addr := range n.EndpointIPs[:0] {",
			pkg: "./overlay/engine", test: "TestAdvertisedIPOverridesNodeStatusForIPBlocks",
		},
		{
			name: "an IP in a Node's status is trusted without the agent's confirmation", file: "overlay/address.go",
			right: "noAgent := len(n.EndpointIPs) == 0 && len(n.InterfaceIPs) == 0", wrong: "noAgent := true",
			pkg: pkg, test: "TestOnlyAgentConfirmedIPsAreTrusted",
		},
		{
			name: "a claim can take another node's IP", file: file,
			right: `if g.nodeIPProblem(addr) == "" && !refused(addr, g.ownershipConflict(i, addr)) {`, wrong: `if g.nodeIPProblem(addr) == "" {`,
			pkg: pkg, test: "TestGrantRejectsPodServiceAndForeignIPs",
		},
		{
			name: "an IP listed only in a claim is not protected", file: file,
			right: "for _, addr := range g.nodes[i].UnderlayIPs() {", wrong: "for _, addr := range g.nodes[i].limitedInternalIPs() {",
			pkg: pkg, test: "TestIPOnlyInSignedClaimCannotBeTakenByAnotherNode",
		},
		{
			name: "pod CIDRs are granted before claims are verified", file: "overlay/engine/nodes.go",
			right: "\t\tn.claims.SetNodes(nodes)\n", wrong: "",
			pkg: "./overlay/engine", test: "TestPodCIDRCoveringAdvertisedIPIsRejectedAtFirstStart",
		},
		{
			name: "a node is granted another node's pod CIDR", file: file,
			right: "owner, taken := g.granted.findOverlap(cidr); taken", wrong: "owner, taken := g.granted.findOverlap(cidr); taken && false",
			pkg: pkg, test: "TestAllowedIPsNeverOverlap",
		},
		{
			name: "a pod CIDR that covers other nodes' IPs is granted", file: file,
			right: "oldest <= known.node && known.node <= i ||", wrong: "oldest == i && known.node == i ||",
			pkg: pkg, test: "TestGrantRejectsInvalidPodCIDRs/172.18.0.3/32",
		},
		{
			name: "a pod CIDR that covers the local node's IP is granted", file: file,
			right: "owner.Name == g.bounds.Self {", wrong: "false && owner == nil {",
			pkg: pkg, test: "TestCIDRCoveringLocalNodeIPIsRejected",
		},
		{
			name: "a node's IP revokes another node's granted pod CIDR", file: file,
			right: "g.tryGrant(i, cidr, i)", wrong: "g.tryGrant(i, cidr, 0)",
			pkg: pkg, test: "TestNodeIPCannotRevokeGrantedCIDR",
		},
		{
			name: "the newest node wins a contested pod CIDR", file: "overlay/sites.go",
			right: "a.Created.Compare(b.Created)", wrong: "b.Created.Compare(a.Created)",
			pkg: pkg, test: "TestContestedCIDRGoesToPreviousOwnerThenOldest",
		},
	}
}

// reservedRangeMutants returns faults that accept a pod CIDR in a reserved IP range, or that let another component use
// a rejected CIDR or IP.
func reservedRangeMutants() []mutant {
	const file, pkg = "overlay/grant.go", "./overlay"
	return []mutant{
		{
			name: "a pod CIDR in a special-purpose range is granted", file: file,
			right: "if cidr.Overlaps(r.Range) {\n\t\t\treturn fmt.Sprintf(\"%s are", wrong: "if false && cidr.Overlaps(r.Range) {\n\t\t\treturn fmt.Sprintf(\"%s are",
			pkg: pkg, test: "TestGrantRejectsInvalidPodCIDRs/127.0.0.0/24",
		},
		{
			name: "a pod CIDR outside the cluster's pod ranges is granted", file: file,
			right: "len(b.PodRanges) > 0 &&", wrong: "false &&",
			pkg: pkg, test: "TestGrantRejectsInvalidPodCIDRs/8.8.8.0/24",
		},
		{
			name: "a pod CIDR that covers the gateway is granted", file: file,
			right: "if cidr.Overlaps(r.Range) {\n\t\t\treturn fmt.Sprintf(\"it covers", wrong: "if false {\n\t\t\treturn fmt.Sprintf(\"it covers",
			pkg: pkg, test: "TestGrantRejectsInvalidPodCIDRs/172.20.0.0/24",
		},
		{
			name: "a pod CIDR that overlaps the Service CIDR is granted", file: file,
			right: "i := slices.IndexFunc(b.ServiceCIDRs, cidr.Overlaps); i >= 0", wrong: "i := slices.IndexFunc(b.ServiceCIDRs, cidr.Overlaps); i >= 0 && false",
			pkg: "./agent", test: "TestConflictingPodCIDRIsRejected/10.96.0.10/32",
		},
		{
			name: "a node is granted another node's IP", file: file,
			right: "case owner.node == i:\n", wrong: "case owner.node == i || true:\n",
			pkg: pkg, test: "TestGrantRejectsPodServiceAndForeignIPs",
		},
		{
			name: "the guard and IPAM use requested instead of granted pod CIDRs", file: "overlay/engine/nodes.go",
			right: "return n.Grants().Nodes }", wrong: "nodes := n.watch.List(); for i := range nodes { nodes[i].PodCIDRs = nodes[i].RequestedPodCIDRs }; return nodes }",
			pkg: "./agent", test: "TestConflictingPodCIDRIsRejected",
		},
		{
			name: "a pod IP outside its node's pod CIDRs is accepted", file: "identity/ip_filter.go",
			right: "return !slices.ContainsFunc(s.podCIDRs[p.Node]", wrong: "return false && !slices.ContainsFunc(s.podCIDRs[p.Node]",
			pkg: "./identity", test: "TestPodIPIsAcceptedOnlyWithinItsNodesPodCIDRs",
		},
		{
			name: "a restarted agent forgets released pod CIDRs", file: "policy/enforce/input.go",
			right: "n.UnassignedCIDRs(in.enforcer.startupRuleset)", wrong: "nil",
			pkg: "./policy/enforce", test: "TestReleasedCIDRsSurviveRestart",
		},
		{
			name: "a rejected CIDR is retained as a released pod CIDR", file: "policy/enforce/released_cidrs.go",
			right: "|| !fits(g.cidr)", wrong: "|| false && fits(g.cidr)",
			pkg: "./agent", test: "TestPodCIDRRejectedLaterIsRemovedFromRuleset",
		},
	}
}

// meshComputeMutants returns faults in computing the desired mesh state: accepting conflicting peer keys or endpoints,
// or computing routes that bypass the tunnel or exceed its MTU.
func meshComputeMutants() []mutant {
	const file, pkg = "overlay/compute.go", "./overlay"
	return []mutant{
		{
			name: "a WireGuard endpoint inside a pod CIDR is accepted", file: "overlay/endpoint.go",
			right: "owner, inPodCIDR := b.cidrOwners.findOverlap(netip.PrefixFrom(addr, addr.BitLen())); inPodCIDR", wrong: "owner, inPodCIDR := b.cidrOwners.findOverlap(netip.PrefixFrom(addr, addr.BitLen())); inPodCIDR && false",
			pkg: pkg, test: "TestComputeRejectsUnusableEndpoints/in_a_pod_CIDR",
		},
		{
			name: "a peer can use another peer's WireGuard key", file: file,
			right: "owner, taken := b.keyOwners[key]; taken", wrong: "owner, taken := b.keyOwners[key]; taken && false",
			pkg: pkg, test: "TestComputeReportsIncompleteOrConflictingNodes/key_of_another_node",
		},
		{
			name: "a peer can use the local node's WireGuard key", file: file,
			right: "if slices.Contains(b.local.Keys[:], key) {", wrong: "if false {",
			pkg: pkg, test: "TestComputeReportsIncompleteOrConflictingNodes/this_node's_key",
		},
		{
			name: "a node without a key gets no tunnel route", file: file,
			right: "for _, cidr := range n.PodCIDRs {\n\t\tb.addPodRoute", wrong: "for _, cidr := range n.PodCIDRs {\n\t\tif _, known := b.claims[n.Name]; !known {\n\t\t\tbreak\n\t\t}\n\t\tb.addPodRoute",
			pkg: pkg, test: "TestRoutesExistBeforePeerKeyIsKnown",
		},
		{
			name: "unused local pod IPs follow the default route", file: file,
			right: "b.mesh.LocalPodCIDRs = slices.Clone(own)", wrong: "",
			pkg: pkg, test: "TestComputeBuildsDualStackMesh",
		},
		{
			name: "the route MTU ignores WireGuard's overhead", file: file,
			right: "path.Lane, b.local.routeMTU(b.outerFamily)", wrong: "path.Lane, b.local.UnderlayMTU",
			pkg: pkg, test: "TestComputeDerivesMTUFromUnderlay",
		},
	}
}

// forgedICMPMTUMutants returns faults that let anyone who can send an ICMP error lower the MTU of the tunnel between
// two nodes.
func forgedICMPMTUMutants() []mutant {
	return []mutant{
		{
			name: "an MTU reported by ICMP limits the wireguard-go tunnel", file: "overlay/wireguard/underlay.go", tags: kernelTag,
			right: "d.mode == Kernel && cachedMTU >= minTrustedPathMTU", wrong: "cachedMTU >= minTrustedPathMTU || d.mode != Kernel",
			pkg: "./overlay/wireguard", test: "TestForgedICMPDoesNotLowerMTU/ipv4_from_192.0.2.99", wantOutput: "got path MTU",
		},
		{
			name: "wireguard-go's sockets use ICMP path MTU discovery", file: "overlay/wireguard/userspace/serve.go",
			right: "all.Go(func() { keepFragmentationOff(ctx, log) })", wrong: "",
			pkg: "./overlay/wireguard/userspace", test: "TestRunMakesUDPSocketsIgnorePathMTU", wantOutput: "udp4: got MTU discovery mode",
		},
		{
			name: "wireguard-go's IPv6 sockets fragment packets", file: "overlay/wireguard/userspace/sockets.go",
			right: "unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE", wrong: "unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_WANT",
			pkg: "./overlay/wireguard/userspace", test: "TestRunMakesUDPSocketsIgnorePathMTU",
		},
		{
			name: "an unconfirmed MTU hint lowers the path MTU", file: "overlay/path/path_state.go",
			right: "ps.search.setLimit(now, target.MaxMTU)", wrong: "ps.search.setLimit(now, min(target.MaxMTU, max(minMTU, target.CachedMTU)))",
			pkg: "./overlay/path", test: "TestForgedKernelPathMTUDoesNotLowerMTU",
		},
		{
			name: "probes triggered by MTU hints are not rate limited", file: "overlay/path/mtu_search.go",
			right: "if cachedMTU == s.lastCachedMTU || s.isBusy() || now.Before(s.recheckAllowedAt) {", wrong: "if cachedMTU == s.lastCachedMTU || s.isBusy() {",
			pkg: "./overlay/path", test: "TestForgedKernelPathMTUDoesNotLowerMTU", wantOutput: "probes, at most",
		},
		{
			name: "MTU hints postpone the periodic check for a larger MTU", file: "overlay/path/mtu_search.go",
			right: "if s.isRecheck && s.mtu == before {", wrong: "if false && s.isRecheck && s.mtu == before {",
			pkg: "./overlay/path", test: "TestLowKernelPathMTUDoesNotDelayMTUIncrease",
		},
	}
}

// meshPlanMutants returns faults in the order of mesh changes, in the timing of key rotation, and in the detection of
// MTU black holes.
func meshPlanMutants() []mutant {
	const diff, rotation, path = "overlay/diff.go", "overlay/rotation/rotation.go", "overlay/path/mtu_search.go"
	return []mutant{
		{
			name: "a peer is removed before its CIDR moves to the new peer", file: diff,
			right: "d.setPeers(LaneRef{i})\n\t\td.removePeers(LaneRef{i})", wrong: "d.removePeers(LaneRef{i})\n\t\td.setPeers(LaneRef{i})",
			pkg: "./overlay", test: "TestApplyingPlanProducesDesiredMesh",
		},
		{
			name: "a replaced route is also removed", file: diff,
			right: "replaced[Route{CIDR: r.CIDR, Table: r.Table}] = true", wrong: "replaced[Route{CIDR: r.CIDR, Table: r.Table}] = false",
			pkg: "./overlay", test: "TestApplyingPlanProducesDesiredMesh",
		},
		{
			name: "a peer is not recreated when its preshared key changes", file: diff,
			right: "exists && p.PresharedKey != want.PresharedKey {", wrong: "false && exists && p.PresharedKey != want.PresharedKey {",
			pkg: "./overlay", test: "TestApplyingPlanProducesDesiredMesh",
		},
		{
			name: "key rotation switches to a lane without a handshake", file: rotation,
			right: "return !p.Handshake[lane].IsZero() && in.Now.Sub(p.Handshake[lane]) < RejectAfterTime", wrong: "return true",
			pkg: "./overlay/rotation", test: "TestRotationsLoseNoPackets",
		},
		{
			name: "key rotation does not wait for lagging peers", file: rotation,
			right: "if r.holdElapsed(in, d.BlockedBy) {", wrong: "if r.holdElapsed(in, nil) {",
			pkg: "./overlay/rotation", test: "TestRotationsLoseNoPackets",
		},
		{
			name: "one far-ahead peer advances every node's key generation", file: rotation,
			right: "return all[(len(all)-1)/2]", wrong: "return all[len(all)-1]",
			pkg: "./overlay/rotation", test: "TestPeerFarAheadInGenerationDoesNotTriggerRotation",
		},
		{
			name: "MTU black holes are not detected", file: path,
			right: "case s.failedAttempts == lostProbeThreshold:\n\t\ts.startSearch(minMTU, s.mtu+1)", wrong: "case s.failedAttempts == lostProbeThreshold:\n\t\ts.scheduleCheck(now)\n\t\treturn nil",
			pkg: "./overlay/path", test: "TestMTUBlackHoleIsDetectedInTime",
		},
		{
			name: "an unresponsive path is treated as an MTU black hole", file: "overlay/path/path_state.go",
			right: "ps.target.MaxMTU > 0 && ps.unresponsiveSince.IsZero()", wrong: "ps.target.MaxMTU > 0",
			pkg: "./overlay/path", test: "TestUnresponsivePathKeepsItsMTU",
		},
	}
}

// meshEngineMutants returns faults that make the mesh controller ignore an input or act in the wrong order.
func meshEngineMutants() []mutant {
	return []mutant{
		{
			name: "a device change triggers no reconciliation", file: "overlay/engine/engine.go",
			right: "e.Device.Changed(), e.Paths", wrong: "make(chan struct{}), e.Paths",
			pkg: "./overlay/engine", test: "TestDeviceEventTriggersReconcile", failsByTimeout: true,
		},
		{
			name: "the mesh is torn down while the local Node is missing", file: "overlay/engine/engine.go",
			right: "if p.Kind == overlay.OwnNodeMissing {\n\t\t\treturn nil", wrong: "if p.Kind == overlay.OwnNodeMissing && false {\n\t\t\treturn nil",
			pkg: "./overlay/engine", test: "TestMeshIsUntouchedWithoutLocalNode",
		},
		{
			name: "route MTUs ignore the probed path MTU", file: "overlay/engine/engine.go",
			right: "want.ClampRouteMTUs(e.Paths.MTUs(), have.Routes))", wrong: "want)",
			pkg: "./overlay/engine", test: "TestPlanAppliesProbeResults",
		},
		{
			name: "the device is configured before the guard is installed", file: "overlay/engine/engine.go",
			right: "\te.AwaitGuardRules(ctx)\n", wrong: "\tdefer e.AwaitGuardRules(ctx)\n",
			pkg: "./overlay/engine", test: "TestCleartextBlockingRulesPrecedeDeviceChanges",
		},
		{
			name: "a deleted Node's pod CIDR is treated as external", file: "policy/compile/network.go",
			right: "slices.Concat(w.current.ReleasedCIDRs, nodes)", wrong: "slices.Concat(nodes)",
			pkg: "./policy/sim", test: "TestTrafficToDeletedNodeIsDropped",
		},
	}
}
