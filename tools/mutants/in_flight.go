package main

// inFlightPacketMutants returns faults that affect a packet that is being evaluated during an nftables update, so that
// its verdict matches neither the old nor the new ruleset.
func inFlightPacketMutants() []mutant {
	const (
		split, identities  = "policy/internal/transition/split.go", "policy/internal/transition/identities.go"
		planner, copies    = "policy/internal/transition/planner.go", "policy/internal/transition/copies.go"
		dispatch, exposure = "policy/compile/entry_chains.go", "policy/internal/transition/visible_changes.go"
	)
	simulated := func(name, file, right, wrong, test string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, pkg: "./policy/sim", test: test}
	}
	update := func(name, file, right, wrong, scenario string) mutant {
		return simulated(name, file, right, wrong, "TestPacketsInFlightGetOldOrNewVerdictDuringUpdates/"+scenario)
	}
	return []mutant{
		{
			name: "a drain relies on membarrier with one CPU", file: "policy/nft/apply.go", tags: kernelTag,
			right: "cpus.Count() < 2", wrong: "cpus.Count() < 1",
			pkg: "./policy/nft", test: "TestDrainWaitsWhereMembarrierDoesNot",
		},
		update("a chain is filled in the commit that starts using it", split,
			"s.prepare.SetRules = append(s.prepare.SetRules, c)", "s.activate.SetRules = append(s.activate.SetRules, c)", "SecondPolicy"),
		update("a set is filled in the commit that starts using it", split,
			"s.prepare.AddElements = append(s.prepare.AddElements, e)", "s.activate.AddElements = append(s.activate.AddElements, e)", "OtherRange"),
		update("sets are deleted without a drain", planner,
			"return p.recordSteps(Step{Transaction: u.prepare}, Step{drain, u.activate})",
			"return p.recordSteps(Step{Transaction: u.prepare}, Step{drain, u.activate}, Step{Transaction: p.retired.takeUpTo(p.epoch)})", "SecondPolicy"),
		update("an identity leaves a Deny set while a packet holds it", identities,
			"s.retire.DeleteElements = append(s.retire.DeleteElements, c.setDeletes...)",
			"s.activate.DeleteElements = append(s.activate.DeleteElements, c.setDeletes...)", "RelabelDenied"),
		update("an IP loses its identity while an old chain matches it", identities,
			"s.retire.DeleteElements = append(s.retire.DeleteElements, e)", "s.activate.DeleteElements = append(s.activate.DeleteElements, e)", "FirstAndLastPolicy"),
		update("entry chains and identities change in one commit", exposure, "return !c.entryChainsChanged || !c.identitiesChanged", "return true", "NamespaceDenied"),
		update("an identity change overtakes a packet in an old chain", exposure, "if !c.identitiesChanged && len(", "if len(", "LabelsAfterPolicyStillMatched"),
		update("a retired IP keeps its identity for a new rule", identities, "s.requireDrainIfRetiredElementsApply()", "", "RelabelWhileUnmatched"),
		update("an oversized update is split in place", split, "|| !p.fitsOneCommit(s.activate)", "", "RelabelAllowed"),
		update("the originals change without a drain", copies, "{true, c.updateOriginals}", "{false, c.updateOriginals}", "NamespaceDenied"),
		update("the copies are deleted without a drain", copies, "{true, c.deleteCopies}", "{false, c.deleteCopies}", "NamespaceAllowed"),
		update("each tier reads the identity again", dispatch, "rules = append(rules, rule.Jump(name))", "rules = append(rules, rule.Jump(d.IdentifyChain), rule.Jump(name))", "RelabelAcrossTiers"),
		update("old egress rules combine with new ingress rules", "policy/internal/fastpath/fastpath.go",
			"forward.Rules = []ruleset.Rule{newRule(toPod, egress)}", "", "DenialMovesToEgress"),
		update("new rules meet an identity from before they were prepared", planner, "drain := u.prepareAddsIdentities &&", "drain := false &&", "RangeToPods"),
		update("two sets of a chain are edited in one commit", exposure, "seen && other != o", "seen && other != o && false", "EditMovesPeerBetweenSets"),
		update("two tiers are edited in one commit", exposure, "return len(levels) == 1", "return true", "EditBothTiers"),
		update("an edit does not wait for an identity change", split, "|| !s.visible.isSafeAfter(earlier)", "", "EditAfterLabels"),
		simulated("a colliding identity number changes in place", identities, "if s.onlyUnusedNumbersChange(c) {", "if true {", "TestIdentityNumberCollisionIsSafeInFlight"),
		simulated("an isolated pod's packet without a verdict is accepted", "policy/compile/internal/base/dispatch.go", `rules = append(rules, rule.Drop("no verdict", rule.InSet(set, d.podIPFields[family])))`, "_, _ = family, set", "TestIsolatedPodTrafficIsDroppedIfItsPolicyChainIsMissing"),
		simulated("the base chains switch in several commits", planner, "return c.Hook == nil", "return true", "TestRestartAfterEveryCommitKeepsVerdicts/DenialMovesToEgress"),
		simulated("a large new table opens pods before their policies", planner, "if p.fitsOneCommit(tx) {", "if true {", "TestTableWrittenInSeveralCommitsFailsClosed"),
	}
}
