package main

// meshJoinMutants returns faults that make a join disturb the other nodes, or start a new node's pods too early.
func meshJoinMutants() []mutant {
	const pkg, join, newPeers = "./overlay/engine", "overlay/engine/join.go", "overlay/engine/new_peers.go"
	return []mutant{
		{
			name: "a joining node starts at the first key generation", file: join,
			right: "return keys.Adopt(generation)", wrong: "return nil",
			pkg: pkg, test: "TestJoinChangesNoOtherClaim",
		},
		{
			name: "a joining node is probed before it has a preshared key", file: "overlay/path/path.go",
			right: "if target.Quiet {", wrong: "if false {",
			pkg: pkg, test: "TestJoinOfLargeClusterChangesFewClaims",
		},
		{
			name: "a joining node's routes stay on the first lane", file: newPeers,
			right: "o.routeLane = -1", wrong: "",
			pkg: pkg, test: "TestJoinOfLargeClusterChangesFewClaims",
		},
		{
			name: "a joining node starts pods without tunnels", file: join,
			right: "return o.history.reached", wrong: "return true",
			pkg: pkg, test: "TestFirstPodOfNewNodeLosesNoPacket",
		},
		{
			name: "a rebooted node counts as a joining node", file: newPeers,
			right: "l.knownPeers == nil && !l.join.pending", wrong: "false",
			pkg: pkg, test: "TestRebootedNodeWaitsForNoPeer",
		},
	}
}
