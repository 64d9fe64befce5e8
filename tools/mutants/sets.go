package main

// setAndHashMutants returns faults that change a verdict when the compiler packs rules into sets and chains, merges
// objects whose hashes collide, or meets an oversized rule.
func setAndHashMutants() []mutant {
	const pkg = "./policy/compile"
	return []mutant{
		{
			name: "a port range follows an IP range in a set's key", file: "policy/compile/port_classes.go",
			right: "port := portRange{p.protocol, uint16(n), uint16(n)}", wrong: "port := p",
			pkg: pkg, test: "TestBlockListsHoldSinglePortsWithoutOverlap",
		},
		{
			name: "an ipBlock matches nodes that its except list covers", file: "policy/compile/ip_ranges.go",
			right: "case contained && !covered:", wrong: "case contained && !covered && false:",
			pkg: pkg, test: "TestIPBlockOmitsExceptedCIDRsAndCoversTunnelIPsOfMatchingNodes/everything",
		},
		{
			name: "shared lists with colliding hashes are merged", file: "policy/compile/shared_lists.go",
			right: "slices.Equal(p.byName[name].keys, keys)", wrong: "slices.Equal(keys, keys)",
			pkg: pkg, test: "TestHashCollisionsDoNotChangeRules",
		},
		{
			name: "policy chains with colliding hashes are merged", file: "policy/compile/policy_chains.go",
			right: "existing == nil || existing.canonicalText() == text", wrong: "true",
			pkg: pkg, test: "TestHashCollisionsDoNotChangeRules",
		},
		{
			name: "port classes with colliding hashes are merged", file: "policy/compile/port_classes.go",
			right: "taken := b.setSuffixes[set]; !taken {", wrong: "taken := b.setSuffixes[set]; !taken || taken {",
			pkg: pkg, test: "TestHashCollisionsDoNotChangeRules",
		},
		{
			name: "rule groups with colliding hashes are merged", file: "policy/compile/group_compiler.go",
			right: "x.setNamePrefix == prefix && x.canonicalRuleText != text", wrong: "x.setNamePrefix == prefix && x.canonicalRuleText != text && false",
			pkg: pkg, test: "TestHashCollisionsDoNotChangeRules",
		},
		{
			name: "a Pass rule returns only from its port dispatch chain", file: "policy/compile/port_dispatch.go",
			right: "if !ok || b.action == policy.Pass {", wrong: "if !ok || false && b.action == policy.Pass {",
			pkg: "./policy/sim", test: "TestManyOverlappingPortRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "an oversized Deny rule denies nothing", file: "policy/size_limit.go",
			right: "if r.Action == Accept {", wrong: "if true {",
			pkg: "./policy", test: "TestRulesOverSizeLimitFailClosed", wantOutput: "a denial",
		},
	}
}
