package main

// directDigestMutants returns faults that make a ClusterNetworkPolicy's status condition wrong when
// policy.directDigests is set.
func directDigestMutants() []mutant {
	const file, pkg = "cmd/kith-agent/internal/digests/digests.go", "./cmd/kith-agent/internal/digests"
	return []mutant{
		{
			name: "an outdated report confirms a restored digest", file: file,
			right: "policyDigest(reported) == previous", wrong: "policyDigest(reported) == previous && false",
			pkg: pkg, test: "TestUnconfirmedNodeIsNotCountedAsEnforcing", says: "with the earlier digest again",
		},
		{
			name: "an older writer gets no digests", file: file,
			right: `writerAnnotation != "" && !isMarker(writerAnnotation)`, wrong: `writerAnnotation != "" && !isMarker(writerAnnotation) && false`,
			pkg: pkg, test: "TestConditionsStayCorrectDuringUpgradeAndRollback", says: "older writer",
		},
		{
			name: "an isolated agent writes conditions", file: file,
			right: "2*missing < len(annotations)", wrong: "missing < len(annotations)",
			pkg: pkg, test: "TestIsolatedAgentDoesNotWriteConditions", says: "is isolated",
		},
	}
}
