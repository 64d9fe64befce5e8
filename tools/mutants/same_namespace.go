package main

// sameNamespaceMutants returns faults in the ClusterNetworkPolicy peer for the subject's namespace. Random tests
// catch most of them, which shows that policy/random generates the peer where it matters.
func sameNamespaceMutants() []mutant {
	const chains, simPackage = "policy/compile/policy_chains.go", "./policy/sim"
	return []mutant{
		{
			name: "a chain's text omits its namespace, so namespaces share the chain", file: chains,
			right: `if ch.namespace != "" {`, wrong: "if false {",
			pkg: simPackage, test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "only ingress chains are built per namespace", file: chains,
			right: "p.HasSameNamespacePeer(d)", wrong: "p.HasSameNamespacePeer(policy.Ingress)",
			pkg: simPackage, test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "only Baseline chains are built per namespace", file: "policy/policy.go",
			right: "p.Tier == NetworkPolicy || p.RulesFor(d) == nil", wrong: "p.Tier != Baseline || p.RulesFor(d) == nil",
			pkg: simPackage, test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "only a chain's last policy decides whether it is built per namespace", file: chains,
			right: "if p.HasSameNamespacePeer(d) {", wrong: "if ch.namespace = \"\"; p.HasSameNamespacePeer(d) {",
			pkg: simPackage, test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "namespaces share the peer set of a same-namespace peer", file: "policy/compile/peer_index.go",
			right: `"in " + subjectNamespace + "\n"`, wrong: `"in " + ch.policies[0].Namespace + "\n"`,
			pkg: simPackage, test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "a same-namespace peer matches the DNS cache for every namespace", file: "policy/compile/node_dns.go",
			right: "b.chain.subjectNamespace(r.policy)", wrong: "(&policyChain{namespace: policy.DNSNamespace}).subjectNamespace(r.policy)",
			pkg: simPackage, test: "TestQueriesToDNSCacheAgreeWithReferenceEvaluator",
		},
		{
			name: "pending labels of a same-namespace peer cause no first pass", file: "policy/compile/first_pass.go",
			right: "for id := range e.pending {", wrong: "if peer.OwnNamespace && p.Namespace == \"\" {\n\t\t\t\treturn false\n\t\t\t}\n\t\t\tfor id := range e.pending {",
			pkg: simPackage, test: "TestPendingLabelsRevokeWhatASameNamespacePeerAllowed",
		},
	}
}
