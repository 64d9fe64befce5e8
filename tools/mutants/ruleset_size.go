package main

// setSizeAndHashMutants returns faults that make a policy's nftables sets disproportionately large, ignore ipBlock
// exceptions, or merge objects whose hashes collide.
func setSizeAndHashMutants() []mutant {
	const pkg = "./policy/compile"
	return []mutant{
		{
			name: "CIDRs and ports are expanded to their cross product", file: "policy/compile/port_classes.go",
			right: "countPorts(g.ports) > maxExpandedPorts || g.expandedSize > maxExpandedElementsPerClass || total+g.expandedSize > maxExpandedElementsPerGroup", wrong: "false",
			pkg: pkg, test: "TestElementCountIsLinearInPeersAndPorts", wantOutput: "networks and ports",
		},
		{
			name: "a port range follows an IP range in a set's key", file: "policy/compile/port_classes.go",
			right: "port := portRange{p.protocol, uint16(n), uint16(n)}", wrong: "port := p",
			pkg: pkg, test: "TestBlockListsHoldSinglePortsWithoutOverlap",
		},
		{
			name: "identities and ports are expanded to their cross product", file: "policy/compile/port_classes.go",
			right: "len(wide) == 0 && len(single) <= maxExpandedPorts", wrong: "len(wide) == 0",
			pkg: pkg, test: "TestElementCountIsLinearInPeersAndPorts", wantOutput: "identities and ports",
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
	}
}

// portDispatchAndPolicyLimitMutants returns faults in port dispatch, in the policy size limits, and in the queue of
// pending changes.
func portDispatchAndPolicyLimitMutants() []mutant {
	return []mutant{
		{
			name: "port classes are always matched sequentially", file: "policy/compile/port_dispatch.go",
			right: "if len(b.portClasses) > maxSequentialClasses {", wrong: "if false {",
			pkg: "./policy/compile", test: "TestElementCountIsLinearInPeersAndPorts", wantOutput: "a port class per rule: chain",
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
		{
			name: "empty rules do not count toward the size limit", file: "policy/size_limit.go",
			right: "n = max(n, 1)", wrong: "",
			pkg: "./policy", test: "TestRulesOverSizeLimitFailClosed", wantOutput: "empty rules",
		},
		{
			name: "the number of rules in a policy is unbounded", file: "policy/kube/kube.go",
			right: "spec.Ingress, spec.Egress = truncateRules(spec.Ingress), truncateRules(spec.Egress)", wrong: "",
			pkg: "./policy/kube", test: "TestRulesBeyondMaxRulesAreDropped", wantOutput: "rules are kept",
		},
		{
			name: "superseded changes stay in the queue", file: "policy/enforce/pending_changes.go",
			right: "if len(q.changes) > 2*len(q.latestIndex)+maxUpdatesPerWrite {", wrong: "if false {",
			pkg: enforcePkg, test: "TestQueueCompactsReplacedChanges", wantOutput: "entries for one object",
		},
		{
			name: "an update runs before earlier queued changes are applied", file: "policy/enforce/enforcer.go",
			right: "e.pendingChanges.applyAll(e.compiler)", wrong: "",
			pkg: enforcePkg, test: "TestUpdateSeesEarlierPendingChanges",
		},
		{
			name: "the agent does not apply the policy size limit", file: "agent/policy.go",
			right: "c = c.WithinSizeLimit(pc.cfg.Policy.MaxElements)", wrong: "",
			pkg: "./agent", test: "TestOversizedPolicyRuleFailsClosed",
		},
	}
}
