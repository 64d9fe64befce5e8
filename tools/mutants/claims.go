package main

// claimForgeryMutants returns faults in the verification of claims (signed key advertisements) that let a node
// impersonate another node, or a deleted Node of the same name.
func claimForgeryMutants() []mutant {
	const pkg = "./overlay/claim"
	return []mutant{
		{
			name: "claim signatures are not verified", file: "overlay/claim/claim.go",
			right: "if !key.Verify(", wrong: "if false && !key.Verify(",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/attacker's_claim_under_the_victim's_name",
		},
		{
			name: "a corrupted claim signature is accepted", file: "overlay/claim/claim.go",
			right: "c.claimMessage(s.raw[:len(s.raw)-len(s.sig)]), s.sig)", wrong: "c.claimMessage(s.raw[:len(s.raw)-len(s.sig)]), s.sig) && s.sig[63] == 0",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/corrupted_signature",
		},
		{
			name: "claim signatures do not cover the Node UID", file: "overlay/claim/claim.go",
			right: "{purpose, c.Node, c.UID}", wrong: "{purpose, c.Node}",
			pkg: pkg, test: "TestClaimCannotBeForgedOrReused", wantOutput: "a claim for the previous Node UID",
		},
		{
			name: "a WireGuard key is accepted without proof of possession", file: "overlay/claim/claim.go",
			right: "if !laneKey.IsZero() &&", wrong: "if false &&",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/claim_with_the_victim's_WireGuard_key",
		},
		{
			name: "a proof of possession is not bound to its node", file: "overlay/claim/claim.go",
			right: `append(append(c.signedMessagePrefix("kith lane key 1"), byte(lane))`, wrong: "append(append([]byte(\"kith lane key 1\"), byte(lane))",
			pkg: pkg, test: "TestClaimCannotBeForgedOrReused", wantOutput: "a stolen WireGuard key with its proof",
		},
		{
			name: "a forged proof of possession is accepted", file: "overlay/claim/possession.go",
			right: "return ed25519.Verify(public[:], message, proof[:])", wrong: "return len(message) > 0",
			pkg: pkg, test: "TestWireGuardKeysMatchX25519", wantOutput: "proof of another message",
		},
	}
}

// claimReplayMutants returns faults that accept a replayed claim (signed key advertisement), or reuse its sequence
// number (epoch).
func claimReplayMutants() []mutant {
	const pkg, engine = "./overlay/claim", "./overlay/engine"
	return []mutant{
		{
			name: "a claim with an old epoch is accepted from gossip", file: "overlay/claim/store.go",
			right: "if signed.Epoch() < state.claim.Epoch {\n\t\treturn oldEpochRejection(h.Name", wrong: "if false {\n\t\treturn oldEpochRejection(h.Name",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/old_epoch",
		},
		{
			name: "a claim with an old epoch is accepted from the Node annotation", file: "overlay/claim/store.go",
			right: "if s.Epoch() < n.claim.Epoch {\n\t\treturn oldEpochRejection(name", wrong: "if false {\n\t\treturn oldEpochRejection(name",
			pkg: pkg, test: "TestGossipClaimOverridesStaleAnnotation",
		},
		{
			name: "a claim is accepted from a gossip address that it does not list", file: "overlay/claim/store.go",
			right: "if !s.permitsGossipAddress(state.claim, h.Address) {", wrong: "if false {",
			pkg: pkg, test: "TestVerifyRejectsInvalidGossipClaims/victim's_claim_from_the_attacker's_address",
		},
		{
			name: "a changed claim reuses its epoch", file: "overlay/engine/own_claim.go",
			right: "max(o.claim.Epoch+1, uint64(o.now().Unix()))", wrong: "uint64(o.now().Unix())",
			pkg: engine, test: "TestEpochIncreasesOnlyWhenClaimChanges",
		},
		{
			name: "a claim is advertised before it is saved", file: "overlay/engine/own_claim.go",
			right: "if err == nil {\n\t\terr = o.store.SaveClaim", wrong: "o.claim, o.signedBytes = next, signed\n\tif err == nil {\n\t\terr = o.store.SaveClaim",
			pkg: engine, test: "TestUnsavedClaimIsNotAdvertised",
		},
	}
}

// signingKeyMutants returns faults that let anyone with write access to a Node impersonate it.
func signingKeyMutants() []mutant {
	const file, pkg = "overlay/claim/store.go", "./overlay/claim"
	return []mutant{
		{
			name: "a pinned signing key is replaced under the same Node UID", file: file,
			right: "state.uid == n.UID && state.pinned && (", wrong: "state.uid == n.UID && false && (",
			pkg: pkg, test: "TestPinnedKeyIgnoresAnnotationChanges",
		},
		{
			name: "a signing key's pin is lost on restart", file: file,
			right: "(n.KeyPinned || s.isKeyAccepted(n))", wrong: "s.isKeyAccepted(n)",
			pkg: "./overlay/engine", test: "TestPinnedSigningKeySurvivesRestart",
		},
		{
			name: "a key acceptance for an earlier Node UID still applies", file: "overlay/claim/key_pinning.go",
			right: "a.UID == n.UID && a.Key", wrong: "a.Key",
			pkg: pkg, test: "TestAdministratorApprovalReplacesPinnedSigningKey",
		},
		{
			name: "an unconfirmed signing key is pinned", file: file,
			right: "state.pinned = !s.pinningDisabled && (n.KeyPinned", wrong: "state.pinned = !s.pinningDisabled && (true",
			pkg: pkg, test: "TestUnpinnedKeyFollowsAnnotation",
		},
		{
			name: "preshared key negotiation trusts the annotation over the pinned key", file: "overlay/engine/peer_view.go",
			right: "out = append(out, o)", wrong: "annotated, _ := claim.ParseAcceptance(\"uid \" + n.SigningKey)\n\t\to.presharedPeer.SigningKey = annotated.Key\n\t\tout = append(out, o)",
			pkg: "./overlay/engine", test: "TestPresharedKeysUsePinnedSigningKey",
		},
		{
			name: "gossip key rotation deletes accepted signing keys", file: "cli/keys/gossip.go",
			right: "if secret.Data == nil {", wrong: "if true {",
			pkg: "./cli/keys", test: "TestGossipRotationPreservesAcceptedSigningKeys",
		},
	}
}

// admissionCheckMutants returns faults that fail to report a weakened admission policy.
func admissionCheckMutants() []mutant {
	const file, pkg, test = "overlay/kube/admission_policy.go", "./overlay/kube", "TestWeakenedAdmissionPolicyIsReported"
	return []mutant{
		{
			name: "an admission binding that only warns is not reported", file: file,
			right: "!slices.Contains(got.ValidationActions, admission1.Deny)", wrong: "len(got.ValidationActions) == 0",
			pkg: pkg, test: test,
		},
		{
			name: "an admission policy with an extra match condition is not reported", file: file,
			right: "!isSubset(got.MatchConditions, want.MatchConditions)", wrong: "!isSubset(want.MatchConditions, got.MatchConditions)",
			pkg: pkg, test: test,
		},
	}
}

// untrustedInputMutants returns faults in the validation and protection of gossip, pod IP announcements, probes and
// state files.
func untrustedInputMutants() []mutant {
	return []mutant{
		{
			name: "a corrupt state file is accepted", file: "overlay/disk/disk.go",
			right: "if !bytes.Equal(append(first, '\\n'), fileHeader(name, body)) {", wrong: "if false {",
			pkg: "./overlay/disk", test: "TestCorruptFileIsRejected",
		},
		{
			name: "gossip is not encrypted", file: "overlay/gossip/gossip.go",
			right: "c.Keyring = g.keys", wrong: "",
			pkg: "./overlay/gossip", test: "TestFirstContactIsEncrypted",
		},
		{
			name: "a gossip member with a rejected claim is admitted", file: "overlay/gossip/member_table.go",
			right: "return t.verifier.Verify(claim.GossipClaim{Name: n.Name, Address: addrPort(n), Record: n.Meta})",
			wrong: "_ = t.verifier.Verify(claim.GossipClaim{Name: n.Name, Address: addrPort(n), Record: n.Meta})\n\treturn nil",
			pkg:   "./overlay/gossip", test: "TestNotifyAliveRejectsInvalidMembers",
		},
		{
			name: "pod IP announcements from unknown sources are accepted", file: "identity/announce/run.go",
			right: "if !known || from.Port() != a.port {", wrong: "if !known && false {",
			pkg: "./identity/announce", test: "TestAnnouncementsFromUnauthorizedSourcesAreIgnored",
		},
		{
			name: "announcements of another node's pod IPs are accepted", file: "identity/announce/run.go",
			right: "|| !sender.podCIDRsContainAll(h.Addresses)", wrong: "",
			pkg: "./identity/announce", test: "TestAnnouncementsFromUnauthorizedSourcesAreIgnored",
		},
		{
			name: "announcements from outside the tunnel are accepted", file: "identity/announce/socket.go",
			right: "bpf.RetConstant{Val: 0}", wrong: "bpf.RetConstant{Val: 1 << 16}",
			pkg: "./identity/announce", test: "TestAnnouncementsFromUnauthorizedSourcesAreIgnored",
		},
		{
			name: "probes from unknown sources are accepted", file: "overlay/probe/probe.go",
			right: "if !known || from.Port() != p.port {", wrong: "if !known && false {",
			pkg: "./overlay/probe", test: "TestProbesFromUnknownSourcesAreIgnored",
		},
	}
}
