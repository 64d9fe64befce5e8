package main

// claimForgeryMutants returns faults that let a node impersonate another node, or an earlier Node object with its name.
func claimForgeryMutants() []mutant {
	const pkg, engine = "./overlay/claim", "./overlay/engine"
	return []mutant{
		{
			name: "another's name: a claim that nobody has signed", file: "overlay/claim/claim.go",
			right: "if !key.Verify(", wrong: "if false && !key.Verify(",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/another's_name",
		},
		{
			name: "a bent signature", file: "overlay/claim/claim.go",
			right: "c.claimMessage(s.raw[:len(s.raw)-len(s.sig)]), s.sig)", wrong: "c.claimMessage(s.raw[:len(s.raw)-len(s.sig)]), s.sig) && s.sig[63] == 0",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/bent_signature",
		},
		{
			name: "a claim of the Node object before", file: "overlay/claim/claim.go",
			right: "{purpose, c.Node, c.UID}", wrong: "{purpose, c.Node}",
			pkg: pkg, test: "TestClaimCannotBeForgedOrReused", says: "a claim for the previous Node UID",
		},
		{
			name: "another's WireGuard key, without proof", file: "overlay/claim/claim.go",
			right: "if !held.IsZero() &&", wrong: "if false &&",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/another's_key",
		},
		{
			name: "another's WireGuard key, with its own proof", file: "overlay/claim/claim.go",
			right: `append(append(c.signingContext("kith lane key 1"), byte(lane))`, wrong: "append(append([]byte(\"kith lane key 1\"), byte(lane))",
			pkg: pkg, test: "TestClaimCannotBeForgedOrReused", says: "a stolen WireGuard key with its proof",
		},
		{
			name: "a forged proof of the WireGuard key", file: "overlay/claim/possession.go",
			right: "return ed25519.Verify(public[:], message, proof[:])", wrong: "return len(message) > 0",
			pkg: pkg, test: "TestWireGuardKeysMatchX25519", says: "proof of another message",
		},
	}
}

// claimReplayMutants returns faults that accept replayed claims, reuse an epoch, or let a flood of claims exhaust the
// verifier.
func claimReplayMutants() []mutant {
	const pkg, engine = "./overlay/claim", "./overlay/engine"
	return []mutant{
		{
			name: "an old epoch, by gossip", file: "overlay/claim/store.go",
			right: "if signed.Epoch() < a.claim.Epoch {\n\t\treturn oldEpochRejection(h.Name", wrong: "if false {\n\t\treturn oldEpochRejection(h.Name",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/old_epoch",
		},
		{
			name: "an old epoch, by the Node object", file: "overlay/claim/store.go",
			right: "if s.Epoch() < a.claim.Epoch {\n\t\treturn oldEpochRejection(name", wrong: "if false {\n\t\treturn oldEpochRejection(name",
			pkg: pkg, test: "TestGossipClaimOverridesStaleAnnotation",
		},
		{
			name: "another's claim from one's own address", file: "overlay/claim/store.go",
			right: "if !s.permitsGossipAddress(a.claim, h.Address) {", wrong: "if false {",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/another's_claim_at_the_own_address",
		},
		{
			name: "a flood of records under one name", file: "overlay/claim/store.go",
			right: "if !a.verifyLimit.Take(now) || !s.verifyLimit.Take(now) {", wrong: "if !s.verifyLimit.Take(now) {",
			pkg: pkg, test: "TestClaimFloodUsesBoundedResources",
		},
		{
			name: "an epoch that is used again", file: "overlay/engine/own_claim.go",
			right: "max(o.claim.Epoch+1, uint64(o.now().Unix()))", wrong: "uint64(o.now().Unix())",
			pkg: engine, test: "TestEpochIncreasesOnlyWhenClaimChanges",
		},
		{
			name: "a claim heard before it is on disk", file: "overlay/engine/own_claim.go",
			right: "if err == nil {\n\t\terr = o.store.SaveOwn", wrong: "o.claim, o.signedBytes = next, sealed\n\tif err == nil {\n\t\terr = o.store.SaveOwn",
			pkg: engine, test: "TestUnsavedClaimIsNotAdvertised",
		},
	}
}

// signingKeyMutants returns faults that let anyone with write access to a Node impersonate it.
func signingKeyMutants() []mutant {
	const file, pkg = "overlay/claim/store.go", "./overlay/claim"
	return []mutant{
		{
			name: "another signing key under the same UID", file: file,
			right: "a.uid == n.UID && a.pinned && (", wrong: "a.uid == n.UID && false && (",
			pkg: pkg, test: "TestPinnedKeyIgnoresAnnotationChanges",
		},
		{
			name: "a signing key that holds until a restart", file: file,
			right: "(n.KeyHeld || s.isKeyAccepted(n))", wrong: "s.isKeyAccepted(n)",
			pkg: "./overlay/engine", test: "TestPinnedSigningKeySurvivesRestart",
		},
		{
			name: "a signing key accepted for the Node object before", file: "overlay/claim/key_pinning.go",
			right: "a.UID == n.UID && a.Key", wrong: "a.Key",
			pkg: pkg, test: "TestAcceptanceReplacesPinnedKey",
		},
		{
			name: "a signing key that nobody was heard by holds", file: file,
			right: "a.pinned = !s.pinningDisabled && (n.KeyHeld", wrong: "a.pinned = !s.pinningDisabled && (true",
			pkg: pkg, test: "TestUnpinnedKeyFollowsAnnotation",
		},
		{
			name: "preshared keys agreed on with whom the Node object names", file: "overlay/engine/peer_view.go",
			right: "out = append(out, o)", wrong: "o.presharedPeer.Signing, _ = claim.ParseSigningKey(n.SigningKey)\n\t\tout = append(out, o)",
			pkg: "./overlay/engine", test: "TestPresharedKeysUsePinnedSigningKey",
		},
		{
			name: "a new gossip key takes accepted signing keys away", file: "cmd/kith/internal/keys/gossip.go",
			right: "if secret.Data == nil {", wrong: "if true {",
			pkg: "./cmd/kith/internal/keys", test: "TestRotationKeepsAcceptedKeys",
		},
	}
}

// admissionCheckMutants returns faults that fail to report a weakened admission policy.
func admissionCheckMutants() []mutant {
	const file, pkg, test = "overlay/kube/admission_policy.go", "./overlay/kube", "TestWeakenedAdmissionPolicyIsReported"
	return []mutant{
		{
			name: "a policy that only warns", file: file,
			right: "!slices.Contains(got.ValidationActions, admission1.Deny)", wrong: "len(got.ValidationActions) == 0",
			pkg: pkg, test: test,
		},
		{
			name: "a policy with one more condition", file: file,
			right: "!isSubset(got.MatchConditions, want.MatchConditions)", wrong: "!isSubset(want.MatchConditions, got.MatchConditions)",
			pkg: pkg, test: test,
		},
	}
}

// untrustedInputMutants returns faults in the validation and protection of gossip, pod IP hints, probes and state
// files.
func untrustedInputMutants() []mutant {
	return []mutant{
		{
			name: "a torn file is believed", file: "overlay/disk/disk.go",
			right: "if !bytes.Equal(append(first, '\\n'), fileHeader(name, body)) {", wrong: "if false {",
			pkg: "./overlay/disk", test: "TestCorruptFileIsRejected",
		},
		{
			name: "gossip in clear", file: "overlay/gossip/gossip.go",
			right: "c.Keyring = g.keys", wrong: "",
			pkg: "./overlay/gossip", test: "TestFirstContactIsEncrypted",
		},
		{
			name: "who floods is read", file: "overlay/gossip/limiter.go",
			right: "case !s.packetBudget.Take(l.now()):", wrong: "case false:",
			pkg: "./overlay/gossip", test: "TestPacketFloodIsCountedAndIsolated",
		},
		{
			name: "a member that nobody judges", file: "overlay/gossip/roster.go",
			right: "return r.verifier.Verify(claim.Heard{Name: n.Name, Address: addrPort(n), Record: n.Meta})",
			wrong: "_ = r.verifier.Verify(claim.Heard{Name: n.Name, Address: addrPort(n), Record: n.Meta})\n\treturn nil",
			pkg:   "./overlay/gossip", test: "TestNotifyAliveRejectsInvalidMembers",
		},
		{
			name: "a member that is said to speak as nobody does", file: "overlay/gossip/roster.go",
			right: "if !hasCompatibleProtocol(n) {", wrong: "if false && !hasCompatibleProtocol(n) {",
			pkg: "./overlay/gossip", test: "TestNotifyAliveRejectsInvalidMembers",
		},
		{
			name: "hints of strangers", file: "identity/announce/run.go",
			right: "if !known || from.Port() != a.port {", wrong: "if !known && false {",
			pkg: "./identity/announce", test: "TestHintsFromUnauthorizedSourcesAreIgnored",
		},
		{
			name: "hints about another node's addresses", file: "identity/announce/run.go",
			right: "|| !sender.ownsAll(h.Addresses)", wrong: "",
			pkg: "./identity/announce", test: "TestHintsFromUnauthorizedSourcesAreIgnored",
		},
		{
			name: "hints that did not come by the mesh", file: "identity/announce/socket.go",
			right: "bpf.RetConstant{Val: 0}", wrong: "bpf.RetConstant{Val: 1 << 16}",
			pkg: "./identity/announce", test: "TestHintsFromUnauthorizedSourcesAreIgnored",
		},
		{
			name: "probes of strangers", file: "overlay/probe/probe.go",
			right: "if !known || from.Port() != p.port {", wrong: "if !known && false {",
			pkg: "./overlay/probe", test: "TestProbesFromUnknownSourcesAreIgnored",
		},
	}
}

// presharedKeyMutants returns faults that weaken the negotiation or the use of preshared keys.
func presharedKeyMutants() []mutant {
	const file, pkg = "overlay/preshared/preshared.go", "./overlay/preshared"
	return []mutant{
		{
			name: "a preshared key agreed on with anybody", file: "overlay/preshared/message.go",
			right: "if !from.Signing.Verify(", wrong: "if false && !from.Signing.Verify(",
			pkg: pkg, test: "TestHearRejectsInvalidAndReplayedMessages",
		},
		{
			name: "an old request for a preshared key", file: file,
			right: "case m.sequence <= a.secrets[pair].Number:", wrong: "case false:",
			pkg: pkg, test: "TestHearRejectsInvalidAndReplayedMessages",
		},
		{
			name: "a preshared key changed under a lane in use", file: file,
			right: "case o.InUse[m.lane]:", wrong: "case false:",
			pkg: pkg, test: "TestHearRejectsInvalidAndReplayedMessages",
		},
		{
			name: "a preshared key declined by a message that answers nothing", file: file,
			right: "if !ok || q.message.sequence", wrong: "if ok && q.message.sequence",
			pkg: pkg, test: "TestHearRejectsInvalidAndReplayedMessages",
		},
		{
			name: "a preshared key of other keys", file: file,
			right: "if m.senderKey != o.Keys[m.lane] || m.receiverKey != o.Own[m.lane] {", wrong: "if false {",
			pkg: pkg, test: "TestHearRejectsInvalidAndReplayedMessages",
		},
		{
			name: "a preshared key that is not set", file: "overlay/diff.go",
			right: "if step.New {\n\t\tstep.Preshared = want.Preshared\n\t}\n", wrong: "",
			pkg: "./overlay", test: "TestPlanLeadsToTheWantedMesh",
		},
		{
			name: "a lane without its preshared key is sent on", file: "overlay/rotation/rotation.go",
			right: "case !in.hasSession(p, other) || p.Agreed[best] || !p.Agreed[other]:", wrong: "case true:",
			pkg: "./overlay/rotation", test: "TestSelectLanePrefersSessionThenPresharedKey",
		},
	}
}
