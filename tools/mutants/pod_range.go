package main

// podRangeMutants returns faults in the guard of the part of the pod range that no known Node has.
func podRangeMutants() []mutant {
	const (
		agent, podRange = "./agent", "./agent/podrange"
		dropTest        = "TestPacketsForUnknownNodesAreDroppedOutsideTheTunnel"
		rangeTest       = "TestOnlyAddressesWithoutSignsOfHostsAreGuarded"
	)
	return []mutant{
		{
			name: "the agent does not guard the pod range", file: "agent/nodes.go",
			right: "= guard.Ranges, guard.NextPodCIDRs", wrong: "= nil, guard.NextPodCIDRs", pkg: agent, test: dropTest, wantOutput: "pod with IPv6",
		},
		{
			name: "the routes to an egress gateway end the guard of the pod range", file: "agent/podrange/tracker.go", tags: kernelTag,
			right: " || r.Protocol == linkwatch.OwnProtocol", wrong: "", pkg: agent, test: "TestPodRangeStaysGuardedBesideAnEgressGateway",
		},
		{
			name: "a route for the whole pod range ends its guard", file: "agent/podrange/podrange.go", tags: kernelTag,
			right: "r.Bits() < network.Bits()", wrong: "r.Bits() <= network.Bits()", pkg: podRange, test: rangeTest, wantOutput: "whole range",
		},
		{
			name: "an agent that has missed a Node renews the node watch timer", file: "agent/pod_range_timer.go", tags: kernelTag,
			right: " || a.mesh.claims.SeesUnknownNode()", wrong: "", pkg: agent, test: "TestAgentWithoutAPIServerGuardsNextBlocksOnlyAfterAJoin",
		},
		{
			name: "a refused pod CIDR cuts off any network", file: "agent/podrange/podrange.go", tags: kernelTag,
			right: "if isPlausible {", wrong: "if isPlausible || true {", pkg: podRange, test: "TestGuardFollowsTheAllocator", wantOutput: "refused CIDR elsewhere",
		},
	}
}
