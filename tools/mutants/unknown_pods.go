package main

// unknownPodMutants returns faults that let an unknown or unverified IP bypass a Deny rule or match an Accept rule, or
// that treat a known IP as unknown.
func unknownPodMutants() []mutant {
	return []mutant{
		{
			name: "an unknown pod IP matches no Deny rule", file: "policy/compile/internal/base/dispatch.go",
			right: "rule.NotInSet(four, ruleset.SetNodes4), ruleset.SetPriorityUnknown{}", wrong: "rule.NotInSet(four, ruleset.SetNodes4)",
			pkg: "./policy/sim", test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "a pod that no rule selects is treated as unknown", file: "policy/compile/identity_map.go",
			right: "(m.mapsAllPods || m.refs[id] != nil)", wrong: "m.refs[id] != nil",
			pkg: "./policy/sim", test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "node IPs are treated as unknown pods", file: "policy/compile/internal/base/dispatch.go",
			right: "rule.NotInSet(four, ruleset.SetNodes4),", wrong: "",
			pkg: "./policy/sim", test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "a Deny rule with a named port misses unknown pods", file: "policy/compile/port_classes.go",
			right: "b.action == policy.Deny && !r.all && len(rule.portNames) > 0", wrong: "b.action == policy.Deny && false",
			pkg: "./policy/sim", test: "TestNamedPortDenyCoversAllPortsOfUnknownPod",
		},
		{
			name: "an unverified Node IP matches Accept rules", file: "policy/compile/ip_ranges.go",
			right: "slices.Concat(n.IPsForAction(action), n.MeshIPs)", wrong: "slices.Concat(n.IPsForAction(policy.Deny), n.MeshIPs)",
			pkg: "./policy/sim", test: "TestUnverifiedNodeIPsMatchOnlyDenyRules",
		},
		{
			name: "a forged pod status can take another node's pod IPs", file: "identity/ip_filter.go",
			right: "return !slices.ContainsFunc(s.podCIDRs[p.Node],", wrong: "return false && !slices.ContainsFunc(s.podCIDRs[p.Node],",
			pkg: "./policy/sim", test: "TestForgedPodIPsChangeNoVerdict",
		},
	}
}
