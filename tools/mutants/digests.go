package main

// directDigestMutants returns faults that make a ClusterNetworkPolicy's status condition wrong when
// policy.directDigests is set.
func directDigestMutants() []mutant {
	const file, pkg = "policy/conditions/exchange/exchange.go", "./policy/conditions/exchange"
	return []mutant{
		{
			name: "an outdated report confirms a restored digest", file: file,
			right: "reported.Policies == previous", wrong: "reported.Policies == previous && false",
			pkg: pkg, test: "TestUnconfirmedNodeIsNotCountedAsEnforcing", wantOutput: "with the earlier digest again",
		},
		{
			name: "a writer that annotates gets no digests", file: file,
			right: `writerAnnotation != "" && !isMarker(writerAnnotation)`, wrong: `writerAnnotation != "" && !isMarker(writerAnnotation) && false`,
			pkg: pkg, test: "TestConditionsStayCorrectWhileTheModeChanges", wantOutput: "writer annotates",
		},
		{
			name: "an isolated agent keeps overwriting conditions", file: "policy/conditions/conditions.go",
			right: "2*live > len(nodes)", wrong: "live > 0",
			pkg: pkg, test: "TestIsolatedAgentDoesNotKeepOverwritingConditions", wantOutput: "is isolated",
		},
	}
}
