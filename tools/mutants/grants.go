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
		{
			name: "grants ignore new claims", file: "overlay/engine/nodes.go",
			right: "nodes || claims ||", wrong: "nodes || claims && false ||", pkg: "./overlay/engine", test: "TestNodesAreRevalidatedOnlyWhenInputsChange",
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
		{
			name: "a restarted agent forgets the API server's load balancer", file: "agent/mesh.go", tags: kernelTag,
			right: "AddLoadBalancers(cached.LoadBalancers, ", wrong: "AddLoadBalancers(nil, ",
			pkg: "./agent", test: "TestRefusalOfPodCIDRThatCoversControlPlaneEndpointSurvivesRestart",
		},
	}
}

// peerConflictMutants returns faults that accept a peer's WireGuard endpoint inside a pod CIDR, or a key that belongs
// to another node.
func peerConflictMutants() []mutant {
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
	}
}
