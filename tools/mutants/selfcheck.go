package main

// selfCheckMutants returns faults in the agent's comparison of kernel verdicts with the policies: reporting a transient
// race as a mismatch, misreporting external changes to the table, or accepting false reports of denied packets.
func selfCheckMutants() []mutant {
	const pkg, file = "./policy/selfcheck", "policy/selfcheck/selfcheck.go"
	return []mutant{
		{
			name: "a policy change during a self-check is reported as a mismatch", file: file,
			right: "s.commitSeq == after", wrong: "s.commitSeq <= after",
			pkg: pkg, test: "TestPolicyChangeRacesAreNotMismatches",
		},
		{
			name: "a policy change between self-checks is reported as a mismatch", file: file,
			right: "c.passedChecks[i].commitSeq == commitSeq", wrong: "c.passedChecks[i].commitSeq <= commitSeq",
			pkg: pkg, test: "TestRecurringWrongVerdictIsReportedDespiteCorrectRules", wantOutput: "despite a commit between the checks",
		},
		{
			name: "external changes to the table are repaired but not reported", file: "policy/enforce/drift.go",
			right: "if !suspected || t.Empty() {", wrong: "if true || suspected {",
			pkg: "./policy/enforce", test: "TestDriftIsReportedForAnHour",
		},
		{
			name: "the agent's own pending change is reported as drift", file: "policy/ruleset/drift.go",
			right: "if !own.touches(object) {", wrong: "if true {",
			pkg: "./policy/ruleset", test: "TestDriftReportDescribesOnlyExternalChanges",
		},
		{
			name: "a node can report denials for another node's pods", file: "policy/flow/observe/remote_denials.go",
			right: "|| !within(senderPodCIDRs, n.Destination) ||", wrong: "||",
			pkg: "./policy/flow/observe", test: "TestIngressDenialIsReportedToSourceNode", wantOutput: "got records",
		},
	}
}
