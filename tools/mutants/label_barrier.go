package main

// labelBarrierMutants returns faults in the barrier that keeps label changes from overtaking earlier policy changes.
func labelBarrierMutants() []mutant {
	const pkg = enforcePkg
	return []mutant{
		{
			name: "changes of labels wait for nobody", file: "policy/enforce/label_barrier.go",
			right: "o.enabled = true", wrong: "o.enabled = false",
			pkg: pkg, test: "TestLabelsDoNotOvertakePolicies",
		},
		{
			name: "ADD goes on with labels that are held", file: "policy/enforce/gate.go",
			right: "!deferred.Load() &&", wrong: "",
			pkg: pkg, test: "TestADDWaitsForDeferredLabels",
		},
		{
			name: "an agent that starts writes lists of several moments", file: "policy/enforce/catch_up.go",
			right: "err := o.sources.catchUp(ctx)", wrong: "var err error",
			pkg: pkg, test: "TestStartupWaitsForPolicyWatches",
		},
		{
			name: "a question for every change", file: "policy/enforce/catch_up.go",
			right: "time.Duration(len(round.queries))*delayPerQuery", wrong: "0*delayPerQuery",
			pkg: pkg, test: "TestLabelChurnCausesFewQueries",
		},
		{
			name: "a pod that changes all the time is held for ever", file: "policy/enforce/label_barrier.go",
			right: "o.queued[k] = c", wrong: "o.queued[k] = c\n\tdelete(o.inFlight, k)",
			pkg: pkg, test: "TestChurningPodIsNotDeferredForever",
		},
	}
}

// labelChangeMutants returns faults that misjudge whether a label change can widen access, and so must wait for earlier
// policy changes.
func labelChangeMutants() []mutant {
	const pkg = enforcePkg
	return []mutant{
		{
			name: "a peer's new labels wait for nobody", file: "policy/compile/label_changes.go",
			right: "add(now, before, policy.Deny)", wrong: "add(before, now, policy.Deny)",
			pkg: pkg, test: "TestPeersDoNotOvertakePolicies",
		},
		{
			name: "a peer that is denied no longer waits for nobody", file: "policy/compile/label_changes.go",
			right: "add(before, now, policy.Accept)", wrong: "add(now, before, policy.Accept)",
			pkg: "./policy/ruleset/sim", test: "TestLeavingDenyRuleMustWaitForPolicies",
		},
		{
			name: "a subject's new labels wait for nobody", file: "policy/compile/label_changes.go",
			right: "if len(before) == 0 {\n\t\treturn false", wrong: "if true {\n\t\treturn false",
			pkg: pkg, test: "TestLabelsDoNotOvertakePolicies",
		},
		{
			name: "a policy more never allows more", file: "policy/compile/label_changes.go",
			right: "!already && c.mayAllowMore(c.policies[n], before)", wrong: "!already && false && c.mayAllowMore(c.policies[n], before)",
			pkg: "./policy/compile", test: "TestPodStakeReportsOnlyPoliciesThatCanWidenAccess",
		},
		{
			name: "other named ports allow no more", file: "policy/compile/label_changes.go",
			right: "if was != nil && is != nil && !slices.Equal(was.NamedPorts(), is.NamedPorts()) {", wrong: "if false {",
			pkg: "./policy/ruleset/sim", test: "TestNamedPortChangeMustWaitForPolicies",
		},
		{
			name: "who becomes known has nothing at stake", file: "policy/compile/label_changes.go",
			right: "maps.Copy(affected, c.chainsDenyingUnknownPods())", wrong: "_ = c.chainsDenyingUnknownPods()",
			pkg: "./policy/ruleset/sim", test: "TestUndeferredLabelChangesNeverWidenAccess",
		},
		{
			name: "a namespace's new labels wait for nobody", file: "policy/compile/label_changes.go",
			right: "len(c.chains) > 0", wrong: "false",
			pkg: "./policy/ruleset/sim", test: "TestUndeferredLabelChangesNeverWidenAccess",
		},
	}
}
