package main

// fastPathMutants returns faults that let an established connection skip rules that deny it.
func fastPathMutants() []mutant {
	const enforcer, rules = "policy/enforce/fast_path.go", "policy/internal/fastpath/fastpath.go"
	kernel := func(name, file, right, wrong, test string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, pkg: "./policy/internal/datapathtest", test: test, tags: kernelTag}
	}
	unit := func(name, file, right, wrong, test string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, pkg: "./policy/enforce", test: test}
	}
	return []mutant{
		unit("a write keeps the stamps valid", enforcer, "(f.tampered || fastpath.Invalidates(t))", "f.tampered", "TestEveryWriteSuspendsTheFastPath"),
		unit("the fast path resumes without draining after a change", enforcer, "if f.resumeTimer != nil || e.needResync {", "if e.needResync {", "TestEveryWriteSuspendsTheFastPath"),
		unit("stamps survive another process's change", enforcer, "(f.tampered || fastpath.Invalidates(t))", "fastpath.Invalidates(t)", "TestExternalTableChangeInvalidatesFastPathConnections"),
		kernel("generations wrap around without clearing", enforcer,
			"f.unusedGenerations = f.unusedGenerations[1:]", "f.unusedGenerations = append(f.unusedGenerations[1:], next)", "TestDeniedConnectionStaysDeniedWhenGenerationWrapsAround"),
		kernel("a restart reuses generations without clearing", "policy/enforce/startup.go",
			"e.startupRuleset, e.fastPath.generation =", "e.fastPath.unusedGenerations = e.fastPath.mask.UnusedGenerations(nil)\n\te.startupRuleset, e.fastPath.generation =", "TestFastPathSurvivesRestartWithoutAdmittingDeniedConnections"),
		kernel("an interrupted write keeps the stamps valid", "policy/internal/transition/copies.go",
			"{true, c.deleteCopies}}", "{true, c.deleteCopies}, {Transaction: ruleset.Transaction{SetRules: c.prepare.SetRules[:3]}}}\n\tsteps[0].SetRules = c.prepare.SetRules[3:]",
			"TestInterruptedWriteLeavesFastPathOff"),
		kernel("a generation that a foreign mark contains is used", enforcer, "UnusedGenerations(remaining)", "UnusedGenerations(remaining[:0])", "TestOtherTablesMarksArePreservedAndDoNotBypassPolicy"),
		kernel("the ingress verdict alone stamps a connection", rules, "newRule(connMarkEquals(egressAccepted),", "newRule(", "TestVerdictsFromDifferentGenerationsDoNotEnableFastPath"),
		kernel("a reply stamps a connection to a mesh port", rules,
			"ruleset.SetMeshPorts, ruleset.ConnProtocol", "ruleset.SetWireGuardPorts, ruleset.ConnProtocol", "TestConnectionsWithVariableVerdictStayOffFastPath"),
		kernel("stamps outlast a policy's term", "policy/compile/fast_path.go", "!a.hasSchedule() &&", "", "TestConnectionsWithVariableVerdictStayOffFastPath"),
		kernel("FQDN rules stamp connections", "policy/compile/fast_path.go", "&& !a.hasDomainRules()", "", "TestConnectionsWithVariableVerdictStayOffFastPath"),
	}
}
