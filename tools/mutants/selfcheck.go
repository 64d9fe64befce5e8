package main

// selfCheckMutants returns faults that report a race as a mismatch between the kernel and the policies, misreport drift
// in the table, or accept false denial reports.
func selfCheckMutants() []mutant {
	const pkg, file = "./policy/selfcheck", "policy/selfcheck/selfcheck.go"
	return []mutant{
		{
			name: "a policy that changes meanwhile is a disagreement", file: file,
			right: "if err != nil || !syncedBefore || !syncedAfter || before != after {", wrong: "if err != nil || !syncedBefore || !syncedAfter || before > after {",
			pkg: pkg, test: "TestPolicyChangeRacesAreNotMismatches",
		},
		{
			name: "a policy that changed since the last look is a disagreement", file: file,
			right: "c.passedChecks[i].commitSeq == written", wrong: "c.passedChecks[i].commitSeq <= written",
			pkg: pkg, test: "TestRepeatedWrongVerdictWithCorrectRulesIsMismatch", says: "despite a commit between the checks",
		},
		{
			name: "what others did to the table is put right without a word", file: "policy/enforce/drift.go",
			right: "if !suspected || t.Empty() {", wrong: "if true || suspected {",
			pkg: "./policy/enforce", test: "TestDriftIsReportedForAnHour",
		},
		{
			name: "what the agent is about to write passes for somebody else's change", file: "policy/ruleset/drift.go",
			right: "if !own.touches(object) {", wrong: "if true {",
			pkg: "./policy/ruleset", test: "TestUndoneDescribesOnlyExternalChanges",
		},
		{
			name: "a node says what another's pods were denied", file: "policy/observe/remote_denials.go",
			right: "|| !within(its, c.Destination) ||", wrong: "||",
			pkg: "./policy/observe", test: "TestIngressDenialIsReportedToSourceNode", says: "got records",
		},
	}
}
