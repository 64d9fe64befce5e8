package main

// labelBarrierMutants returns faults in the barrier that keeps label changes from overtaking earlier policy changes,
// and in the pod gate.
func labelBarrierMutants() []mutant {
	const pkg = enforcePkg
	return []mutant{
		{
			name: "label changes never wait for policies", file: "policy/enforce/label_barrier.go",
			right: "b.enabled = true", wrong: "b.enabled = false",
			pkg: pkg, test: "TestPodLabelChangeWaitsForEarlierPolicy",
		},
		{
			name: "a revocation waits as long as a grant", file: "policy/enforce/pending_labels.go",
			right: "b.restriction.isActive = true", wrong: "",
			pkg: knownBugsPkg, test: "TestRandomLabelChangesRevokeAccessInTime",
		},
		{
			name: "a peer's labels overtake those of a local pod", file: "policy/enforce/label_barrier.go",
			right: "b.localPods[p.Key()] = struct{}{}", wrong: "",
			pkg: knownBugsPkg, test: "TestClientDoesNotGainOutdatedAccessToRelabeledServer",
		},
		{
			name: "ADD completes while the pod's labels are deferred", file: "policy/enforce/gate.go",
			right: "!deferred.Load() &&", wrong: "",
			pkg: pkg, test: "TestADDWaitsForDeferredLabels",
		},
		{
			name: "a starting agent writes rules before its policy watches catch up", file: "policy/enforce/catch_up.go",
			right: "err := running.Wait()", wrong: "var err error",
			pkg: pkg, test: "TestStartupWaitsForPolicyWatches",
		},
		{
			name: "a stopping agent treats its canceled queries as confirmed", file: "policy/enforce/catch_up.go",
			right: "err := q.catchUp(ctx)", wrong: "err := task.IgnoreCanceled(ctx, q.catchUp(ctx))",
			pkg: pkg, test: "TestStoppingBarrierAppliesNoUnconfirmedChange",
		},
		{
			name: "a pod start applies labels that are newer than its queries", file: "policy/enforce/pod_start.go",
			right: "!queued || !latest.defersSameFields(c)", wrong: "_ = c; !queued",
			pkg: pkg, test: "TestADDConfirmsOnlyLabelsThatPrecedeItsQueries",
		},
		{
			name: "a constantly changing pod is deferred forever", file: "policy/enforce/label_barrier.go",
			right: "b.queued[k] = c", wrong: "b.discard(k)\n\tb.queued[k] = c",
			pkg: pkg, test: "TestPodWithConstantLabelChangesIsNotDeferredForever",
		},
		{
			name: "a stopped enforcer confirms a write", file: "policy/enforce/enforcer.go",
			right: "return e.stopErr", wrong: "return nil",
			pkg: pkg, test: "TestCallsEndWhenEnforcerFails",
		},
	}
}

// labelChangeMutants returns faults that misjudge whether a label change can widen access, and so must wait for earlier
// policy changes.
func labelChangeMutants() []mutant {
	const pkg = enforcePkg
	return []mutant{
		{
			name: "a peer's label change does not wait for policies", file: "policy/compile/label_changes.go",
			right: "add(now, before, policy.Deny)", wrong: "add(before, now, policy.Deny)",
			pkg: pkg, test: "TestPeerLabelChangeWaitsForEarlierPolicyEdit",
		},
		{
			name: "a peer that leaves a Deny rule does not wait for policies", file: "policy/compile/label_changes.go",
			right: "add(before, now, policy.Accept)", wrong: "add(now, before, policy.Accept)",
			pkg: "./policy/sim", test: "TestLabelChangeThatEscapesDenyRuleIsDeferred",
		},
		{
			name: "a subject's label change does not wait for policies", file: "policy/compile/label_changes.go",
			right: "if len(before) == 0 {\n\t\treturn false", wrong: "if true {\n\t\treturn false",
			pkg: pkg, test: "TestPodLabelChangeWaitsForEarlierPolicy",
		},
		{
			name: "an additional policy is assumed never to widen access", file: "policy/compile/label_changes.go",
			right: "!already && s.mayAllowMore(s.enforced[n], before)", wrong: "!already && false && s.mayAllowMore(s.enforced[n], before)",
			pkg: "./policy/compile", test: "TestLabelChangeIsFlaggedOnlyIfItCanWidenAccess",
		},
		{
			name: "a named port change is assumed never to widen access", file: "policy/compile/label_changes.go",
			right: "if oldID != nil && newID != nil && !slices.Equal(oldID.NamedPorts(), newID.NamedPorts()) {", wrong: "if false {",
			pkg: "./policy/sim", test: "TestChangeOfDeniedNamedPortIsDeferred",
		},
		{
			name: "a previously unknown pod does not wait for policies", file: "policy/compile/label_changes.go",
			right: "maps.Copy(affected, c.chains.chainsDenyingUnknownPods())", wrong: "_ = c.chains.chainsDenyingUnknownPods()",
			pkg: "./policy/sim", test: "TestUndeferredLabelChangesNeverWidenAccess",
		},
		{
			name: "a namespace's label change does not wait for policies", file: "policy/compile/label_changes.go",
			right: "len(affected) > 0 || ownPolicies", wrong: "ownPolicies",
			pkg: "./policy/sim", test: "TestNamespaceLabelIsDeferredOnlyIfSelectorResultChanges",
		},
		{
			name: "a namespace whose first pod is deferred does not wait for policies", file: "policy/compile/label_changes.go",
			right: "|| !known && c.identities.SameNamespace(n)", wrong: "|| c.identities.SameNamespace(n)",
			pkg: "./policy/sim", test: "TestNamespaceLabelIsDeferredOnlyIfSelectorResultChanges",
		},
		{
			name: "a namespace that leaves a cluster policy's subject does not wait for policies", file: "policy/compile/label_changes.go",
			right: "c.attachments.hasLocalPodIn(n.Name) &&", wrong: "false &&",
			pkg: "./policy/sim", test: "TestNamespaceLabelIsDeferredOnlyIfSelectorResultChanges",
		},
	}
}
