package main

// meshOutageMutants returns faults that prolong a mesh outage, or that lose a WireGuard preshared key during an outage.
// The mesh simulation tests catch them.
func meshOutageMutants() []mutant {
	const pkg, keys, sessions = "./overlay/engine", "overlay/engine/preshared_keys.go", "overlay/engine/sessions.go"
	return []mutant{
		{
			name: "silence between sites discards preshared keys", file: keys,
			right: "reachable = peer.probe.UnresponsiveSince.IsZero() || h.observedAt.Sub(h.lastInitiation) < pathDeadAfter", wrong: "reachable = h != nil",
			pkg: pkg, test: "TestTrafficResumesAfterSiteOutage/300",
		},
		{
			name: "a preshared key is discarded 30 seconds after its peer was recreated", file: keys,
			right: "if failed && k.mayDiscard(peer, lane, now) {", wrong: "if failed {",
			pkg: pkg, test: "TestLongPartitionWithinSiteKeepsPresharedKeys",
		},
		{
			name: "an outage diverts traffic to a lane without a preshared key", file: sessions,
			right: "if l.preshared.isOnlyProtectedLane(peer, lane) {", wrong: "if false {",
			pkg: pkg, test: "TestOutageDuringRotationKeepsPresharedKeyProtection",
		},
		{
			name: "both lanes are negotiated at once before sites are advertised", file: "overlay/engine/peer_view.go",
			right: "if observed.sites.InOtherSite(n.Name) {", wrong: "if o.remoteSite {",
			pkg: pkg, test: "TestFirstInstallationConvergesAcrossSites",
		},
		{
			name: "a lost first response is not requested again", file: keys,
			right: "return peer.probe.Lanes[lane].Stalled() && !k.isNegotiatedAndSaved(peer, 1-lane)", wrong: "return false",
			pkg: pkg, test: "TestRebuiltNodeReconnectsIfItsPeerCannotInstallTheFirstKey",
		},
		{
			name: "routes move on the evidence of an old handshake", file: sessions,
			right: "!awaitsCheck && in.Now.Sub(h.lastActive) < sessionEvidenceTTL {", wrong: "in.Now.Sub(h.lastActive) < rotation.RejectAfterTime {",
			pkg: pkg, test: "TestRestartedAgentAvoidsDeviceWithStaleSession",
		},
		{
			name: "a rebooted node leaves the idle lane without a session", file: "overlay/compute.go",
			right: "case path.Initiate[lane]:", wrong: "case false:",
			pkg: pkg, test: "TestRebootedNodeRestoresSessionsOnBothDevices",
		},
		{
			name: "a restarted hub does not initiate handshakes", file: "overlay/engine/site_path.go",
			right: "return in.lastKnown[lane]", wrong: "return netip.AddrPort{}",
			pkg: pkg, test: "TestRestartedHubInitiatesHandshakes",
		},
		{
			name: "lane selection ignores stalls", file: "overlay/engine/stalled_lanes.go",
			right: "in.Peers[i].Handshake[lane] = time.Time{}", wrong: "_ = lane",
			pkg: pkg, test: "TestTrafficLeavesStalledLane/one_direction",
		},
		{
			name: "a rotation removes a stalled peer", file: "overlay/rotation/rotation.go",
			right: "return p.KeepPeer[", wrong: "return false && p.KeepPeer[",
			pkg: pkg, test: "TestTrafficLeavesStalledLaneDuringRotation", wantOutput: "hang",
		},
		{
			name: "a stall blocks the key negotiation between sites", file: keys,
			right: "if k.laneMessenger != nil &&", wrong: "if false &&",
			pkg: pkg, test: "TestTrafficLeavesStalledLaneDuringRotation",
		},
	}
}

// keyRecoveryMutants returns faults that leave two nodes without a working preshared key after one node loses its
// state, or after both start a negotiation at the same time.
func keyRecoveryMutants() []mutant {
	const pkg, keys, recovery = "./overlay/engine", "overlay/engine/preshared_keys.go", "overlay/engine/key_recovery.go"
	return []mutant{
		{
			name: "a peer's lost preshared keys go unnoticed", file: recovery,
			right: "keylessHandshakeTrial{started: now, running: true}", wrong: "keylessHandshakeTrial{started: now}",
			pkg: pkg, test: "TestLostPresharedKeysAreRenegotiated",
		},
		{
			name: "both nodes try the same lane without its preshared key", file: recovery,
			right: "if l.self < peer.Name {", wrong: "if l.self != peer.Name {",
			pkg: pkg, test: "TestDroppedHandshakeResponsesDoNotDiscardPresharedKeys",
		},
		{
			name: "a replaced preshared key is replaced again at once", file: keys,
			right: "installed && k.isNegotiatedAndSaved(peer, lane) &&", wrong: "installed &&",
			pkg: pkg, test: "TestKeyRenegotiationIsRateLimitedWhileWireGuardIsBlocked",
		},
		{
			name: "an old request keeps the routes off a working lane", file: keys,
			right: "now.Sub(wanted) < requestLifetime", wrong: "now.Sub(wanted) < time.Hour",
			pkg: pkg, test: "TestRequestForLaneWithoutKeyExpires",
		},
		{
			name: "nodes whose generations are far apart get no preshared key", file: keys,
			right: "aboutToRekey = false", wrong: "_ = aboutToRekey",
			pkg: pkg, test: "TestNodesAheadOfMajorityRegainPresharedKey",
		},
		{
			name: "the last-resort key discard considers only one lane's handshakes", file: keys,
			right: "for lane, h := range peer.history.lanes {", wrong: "for _, h := range peer.history.lanes[lane : lane+1] {",
			pkg: pkg, test: "TestLastResortDiscardNeedsTwoSitesAndTwoDeadLanes",
		},
		{
			name: "a trial discards the other lane's working key", file: recovery,
			right: "&& !peer.lastHandshake[1-lane].After(trial.started) {", wrong: "{",
			pkg: pkg, test: "TestMeshRecoversFromRareFaultSequences",
		},
		{
			name: "a restart loses a key rotation request", file: "overlay/engine/rotation_request.go",
			right: "l.requestedGeneration = requested", wrong: "_ = requested",
			pkg: pkg, test: "TestRotationRequestSurvivesRestart",
		},
		{
			name: "a lost key file cancels a key rotation request", file: "overlay/engine/rotation_request.go",
			right: "l.requestedGeneration = requested",
			wrong: "if _, current := l.keys.Public(); requested == current+1 { l.requestedGeneration = requested }",
			pkg:   pkg, test: "TestRotationRequestSurvivesLossOfKeys",
		},
		{
			name: "a late request leaves two nodes with different preshared keys", file: "overlay/preshared/preshared.go",
			right: "ok && pending.message.sequence <= request.sequence {", wrong: "ok && pending.message != nil {",
			pkg: "./overlay/preshared", test: "TestCrossedRequestsConvergeOnOneKey",
		},
	}
}
