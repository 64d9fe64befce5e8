package main

// presharedKeyMutants returns faults that weaken the negotiation or the use of preshared keys.
func presharedKeyMutants() []mutant {
	const file, pkg = "overlay/preshared/preshared.go", "./overlay/preshared"
	return []mutant{
		{
			name: "preshared key messages are accepted without a valid signature", file: "overlay/preshared/message.go",
			right: "if !from.SigningKey.Verify(", wrong: "if false && !from.SigningKey.Verify(",
			pkg: pkg, test: "TestInvalidAndReplayedNegotiationMessagesAreRejected",
		},
		{
			name: "a replayed preshared key request is accepted", file: file,
			right: "case m.sequence <= n.secrets[pair].Sequence:", wrong: "case false:",
			pkg: pkg, test: "TestInvalidAndReplayedNegotiationMessagesAreRejected",
		},
		{
			name: "the preshared key of a lane in use is replaced", file: file,
			right: "case peer.InUse[m.lane]:", wrong: "case false:",
			pkg: pkg, test: "TestInvalidAndReplayedNegotiationMessagesAreRejected",
		},
		{
			name: "an unsolicited preshared key response is not rejected", file: file,
			right: "pending.observeLateResponse(m)\n\t\treturn errUnsolicited", wrong: "return nil",
			pkg: pkg, test: "TestInvalidAndReplayedNegotiationMessagesAreRejected",
		},
		{
			name: "a preshared key request for other WireGuard keys is accepted", file: file,
			right: "if m.senderKey != peer.RemoteKeys[m.lane] || m.receiverKey != peer.LocalKeys[m.lane] {", wrong: "if false {",
			pkg: pkg, test: "TestInvalidAndReplayedNegotiationMessagesAreRejected",
		},
		{
			name: "a new peer gets no preshared key", file: "overlay/diff.go",
			right: "if step.New {\n\t\tstep.PresharedKey = want.PresharedKey\n\t}\n", wrong: "",
			pkg: "./overlay", test: "TestApplyingPlanProducesDesiredMesh",
		},
		{
			name: "lane selection ignores preshared keys", file: "overlay/rotation/rotation.go",
			right: "case !in.hasSession(p, other) || p.PresharedKeyReady[best] || !p.PresharedKeyReady[other]:", wrong: "case true:",
			pkg: "./overlay/rotation", test: "TestDeviceSelectionPrefersSessionThenPresharedKey",
		},
		{
			name: "the preshared key is not set on the WireGuard device", file: "overlay/wireguard/peers.go", tags: kernelTag,
			right: "config.PresharedKey = &preshared", wrong: "_ = preshared",
			pkg: "./overlay/wireguard", test: "TestMismatchedPresharedKeysBlockTraffic",
		},
		{
			name: "a peer is not recreated when its preshared key changes", file: "overlay/diff.go",
			right: "exists && p.PresharedKey != want.PresharedKey {", wrong: "false && exists && p.PresharedKey != want.PresharedKey {",
			pkg: "./overlay", test: "TestApplyingPlanProducesDesiredMesh",
		},
		{
			name: "a late request leaves two nodes with different preshared keys", file: "overlay/preshared/preshared.go",
			right: "ok && pending.message.sequence <= request.sequence {", wrong: "ok && pending.message != nil {",
			pkg: "./overlay/preshared", test: "TestCrossedRequestsConvergeOnOneKey",
		},
	}
}

// presharedKeyLossMutants returns faults that leave two nodes without the protection of a preshared key after an
// outage.
func presharedKeyLossMutants() []mutant {
	const pkg, keys, recovery = "./overlay/engine", "overlay/engine/preshared_keys.go", "overlay/engine/key_recovery.go"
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
			name: "an outage diverts traffic to a lane without a preshared key", file: "overlay/engine/sessions.go",
			right: "if l.preshared.isOnlyProtectedLane(peer, lane) {", wrong: "if false {",
			pkg: pkg, test: "TestOutageDuringRotationKeepsPresharedKeyProtection",
		},
		{
			name: "both nodes try the same lane without its preshared key", file: recovery,
			right: "if l.self < peer.Name {", wrong: "if l.self != peer.Name {",
			pkg: pkg, test: "TestDroppedHandshakeResponsesDoNotDiscardPresharedKeys",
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
	}
}

// keyRotationMutants returns faults that change WireGuard keys before the peers are ready, let one peer force a
// rotation, or lose a requested rotation.
func keyRotationMutants() []mutant {
	const pkg, rotation = "./overlay/engine", "overlay/rotation/rotation.go"
	return []mutant{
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
			name: "a crash leaves renumbered keys without a rotation request", file: "overlay/engine/rotation_request.go",
			right: "l.saveRotationRequest(requested)", wrong: "error(nil)",
			pkg: pkg, test: "TestRotationFollowsCrashAfterRenumbering",
		},
	}
}
