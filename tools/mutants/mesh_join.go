package main

// meshJoinMutants returns faults that make a join disturb the other nodes, or start a new node's pods too early.
func meshJoinMutants() []mutant {
	const pkg, join, newPeers = "./overlay/engine", "overlay/engine/join.go", "overlay/engine/new_peers.go"
	return []mutant{
		{
			name: "a joining node starts at the first key generation", file: join,
			right: "return keys.SetInitialGeneration(generation)", wrong: "return nil",
			pkg: pkg, test: "TestJoinChangesNoOtherClaim",
		},
		{
			name: "a joining node is probed before it has a preshared key", file: "overlay/path/path.go",
			right: "if target.Quiet {", wrong: "if false {",
			pkg: pkg, test: "TestJoinOfLargeClusterChangesFewClaims",
		},
		{
			name: "a joining node's routes stay on the first lane", file: newPeers,
			right: "peer.routeLane = -1", wrong: "",
			pkg: pkg, test: "TestJoinOfLargeClusterChangesFewClaims",
		},
		{
			name: "a joining node starts pods without tunnels", file: join,
			right: "return peer.history.hadTunnel", wrong: "return true",
			pkg: pkg, test: "TestFirstPodOfNewNodeLosesNoPacket",
		},
		{
			name: "a joining node's readiness ignores the second lane", file: join,
			right: " && peer.hasSession[1-sending]", wrong: "",
			pkg: pkg, test: "TestNewNodeIsNotReadyUntilBothLanesHaveASession",
		},
		{
			name: "a quiet peer stays quiet forever", file: newPeers,
			right: " || h.firstContact.isOverdue(now, l.keyWait(len(peerViews)))", wrong: "",
			pkg: pkg, test: "TestIdleNewPeerIsNotQuietForever/no_preshared_key",
		},
		{
			name: "a quiet peer with a preshared key stays quiet forever", file: newPeers,
			right: "return now.Sub(cmp.Or(", wrong: "return c.keyedAt.IsZero() && now.Sub(cmp.Or(",
			pkg: pkg, test: "TestIdleNewPeerIsNotQuietForever/no_session",
		},
		{
			name: "a rebooted node counts as a joining node", file: newPeers,
			right: "l.knownPeers == nil && !l.join.pending", wrong: "false",
			pkg: pkg, test: "TestRebootedNodeWaitsForNoPeer",
		},
	}
}
