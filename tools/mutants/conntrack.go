package main

// conntrackLimitMutants returns faults that let one pod exhaust the conntrack table, or let a new pod inherit the
// connections of a deleted pod with the same IP.
func conntrackLimitMutants() []mutant {
	const agent, limiterFile, limiterPkg = "./agent", "policy/conntrack/limiter/limiter.go", "./policy/conntrack/limiter"
	return []mutant{
		{
			name: "DEL does not delete the pod's conntrack entries", file: "cni/operations.go",
			right: "if len(errs) > 0 || len(a.Addresses) == 0 {", wrong: "if true {",
			pkg: "./cni", test: "TestDelDeletesConntrackEntriesBeforeFreeingIPs",
		},
		{
			name: "the limiter leaves a deleted pod's conntrack entries in the kernel", file: limiterFile, tags: kernelTag,
			right: "l.deletions.delete(l.table, addresses)", wrong: "l.deletions.delete(l.table, nil)",
			pkg: agent, test: "TestReusedPodIPInheritsNoConnections/IPv4", wantOutput: "the next pod inherited a connection",
		},
		{
			name: "conntrack deletion skips IPv6 entries", file: "policy/conntrack/kernel/table.go", tags: kernelTag,
			right: "unix.NLM_F_DUMP, unix.AF_INET6)", wrong: "unix.NLM_F_DUMP, unix.AF_INET)",
			pkg: "./policy/conntrack/kernel", test: "TestDeleteByIPRemovesOnlyEntriesOfGivenIPs",
		},
		{
			name: "conntrack deletion also removes the entries of other IPs", file: "policy/conntrack/kernel/table.go", tags: kernelTag,
			right: "toDelete[c.ClientIP] || toDelete[c.ServerIP]", wrong: "true",
			pkg: "./policy/conntrack/kernel", test: "TestDeleteByIPRemovesOnlyEntriesOfGivenIPs",
		},
		{
			name: "rate limits are installed on a kernel that does not support them", file: limiterFile,
			right: "if l.limitSupportErr == nil {", wrong: "if true {",
			pkg: limiterPkg, test: "TestEntriesAreEvictedWithoutKernelRateLimitSupport",
		},
		{
			name: "a reused pod IP inherits the deleted pod's rate limit", file: limiterFile,
			right: "l.dropDeletedPodLimits()", wrong: "",
			pkg: limiterPkg, test: "TestLimitIsRemovedWithItsPod",
		},
		{
			name: "conntrack rate limits are never installed", file: limiterFile, tags: kernelTag,
			right: "l.rules.SetLimits(rateLimits(result.LimitedOwners, l.capacity))", wrong: "",
			pkg: agent, test: "TestConntrackFloodDoesNotStarveOtherPods/IPv4", wantOutput: "connections in a table for",
		},
		{
			name: "every unanswered packet counts as a new connection", file: "policy/compile/internal/base/hooks.go", tags: kernelTag,
			right: "rule.Jump(ChainRateLimits, ruleset.Unconfirmed{}),\n\t\t\trule.Jump(chainMeshPortsForward", wrong: "rule.Jump(ChainRateLimits, ruleset.State{States: ruleset.StateNew}),\n\t\t\trule.Jump(chainMeshPortsForward",
			pkg: agent, test: "TestConnectionRateLimitIsPerPod/IPv4", failsByTimeout: true, wantOutput: "unanswered stream",
		},
		{
			name: "connections from pods to their node are not rate limited", file: "policy/compile/internal/base/hooks.go", tags: kernelTag,
			right: "rule.Jump(ChainRateLimits, ruleset.Unconfirmed{}),\n\t}))", wrong: "\t}))",
			pkg: agent, test: "TestConnectionRateLimitIsPerPod/IPv4", wantOutput: "connections opened",
		},
		{
			name: "connections from pods count against the server's rate limit", file: "policy/compile/internal/base/rate_limits.go", tags: kernelTag,
			right: "rule.Return(rule.InSet(ruleset.SetCluster4, ruleset.IPSource), rule.NotInSet(ruleset.IPSource, ruleset.SetAllMeshIPs4)),", wrong: "",
			pkg: agent, test: "TestInboundRateLimitAppliesOnlyToExternalClients/IPv4", failsByTimeout: true, wantOutput: "a pod's connection",
		},
	}
}

// conntrackFairShareMutants returns faults that penalize a pod within its fair share of the conntrack table, or that
// remove the limiter's bounds on memory and evictions.
func conntrackFairShareMutants() []mutant {
	const fairShareFile = "policy/conntrack/fair_share.go"
	return []mutant{
		{
			name: "the node's own connections are attributed to a pod", file: "policy/conntrack/conntrack.go",
			right: "own := a.localIPs[c.ClientIP]; own ||", wrong: "own := a.localIPs[c.ClientIP]; own && false ||",
			pkg: "./policy/conntrack", test: "TestConnectionIsChargedToClientPodElseServerPod",
		},
		{
			name: "the node's connections can use up the pods' whole share", file: fairShareFile,
			right: "max(target-(c.total-sum), target/2)", wrong: "max(target-(c.total-sum), 0)",
			pkg: "./policy/conntrack", test: "TestNodeConnectionsDoNotEvictPods",
		},
		{
			name: "closing connections count toward a server's rate limiting", file: fairShareFile,
			right: "if n.total-n.expendable > share ||", wrong: "if n.total > share ||",
			pkg: "./policy/conntrack", test: "TestPodAboveFairShareIsRateLimitedAndLosesExcess",
		},
		{
			name: "a rate limit is lifted without hysteresis", file: fairShareFile,
			right: "entries <= share && 2*entries >= was.Share", wrong: "entries <= share && entries > was.Share",
			pkg: "./policy/conntrack", test: "TestPodAboveFairShareIsRateLimitedAndLosesExcess",
		},
		{
			name: "the number of evictions per round is unbounded", file: fairShareFile,
			right: "if sum <= MaxEvictions {", wrong: "if true {",
			pkg: "./policy/conntrack", test: "TestEvictionKeepsMinimumShareAndReachesTarget", wantOutput: "evictions at once",
		},
		{
			name: "open connections are evicted before closing ones", file: "policy/conntrack/eviction.go",
			right: "if r.expendable != other.expendable {", wrong: "if r.expendable != other.expendable && false {",
			pkg: "./policy/conntrack", test: "TestEvictionPrefersClosingOrUnansweredThenLongestIdle",
		},
		{
			name: "the number of tracked connection owners is unbounded", file: fairShareFile,
			right: "if !known && len(c.counts) == maxOwners {", wrong: "if !known && false {",
			pkg: "./policy/conntrack", test: "TestCountingAndEvictionUseBoundedMemory",
		},
	}
}
