package main

// podDetachMutants returns faults that let a deleted pod keep sending, or let the next pod with its IP inherit its
// connections.
func podDetachMutants() []mutant {
	const static, ipvs = "policy/compile/internal/base/hooks.go", "policy/compile/internal/base/ipvs.go"
	inFlight := func(name, file, right, wrong, says string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, wantOutput: says, pkg: "./policy/internal/datapathtest", test: "TestPodRemovalDropsPacketsInFlight/IPv4", tags: kernelTag}
	}
	crash := func(name, right, wrong, says string) mutant {
		return mutant{
			name: name, file: "cni/operations.go", right: right, wrong: wrong, wantOutput: says, tags: kernelTag,
			pkg: "./agent", test: "TestCrashAtEveryPointSharesNoIPAndBypassesNoPolicy/DEL",
		}
	}
	const release = "_ = d.IPAM.Release(a.Key)\n"
	const endConnections = "if err := d.Conntrack.DeleteConnections("
	return []mutant{
		crash("DEL frees an IP before it deletes the conntrack entries", endConnections, release+endConnections, "inherited the connection"),
		inFlight("a detached pod reaches a pod without policies", ipvs, "dropFromBlockedVeth(),", "", "delivers a reply"),
		inFlight("an ingress rule admits a detached pod", static, "{dropFromBlockedVeth(), rule.Jump(", "{rule.Jump(", "→ pod2"),
		inFlight("a detached pod reaches its node", static, ", []ruleset.Rule{dropFromBlockedVeth()}", "", "→ router"),
		{
			name: "DEL does not delete the pod's conntrack entries", file: "cni/operations.go",
			right: "if len(errs) > 0 || len(a.Addresses) == 0 {", wrong: "if true {",
			pkg: "./cni", test: "TestDelDeletesConntrackEntriesBeforeFreeingIPs",
		},
		{
			name: "the limiter leaves a deleted pod's conntrack entries in the kernel", file: "policy/conntrack/limiter/limiter.go", tags: kernelTag,
			right: "l.deletions.delete(l.table, addresses)", wrong: "l.deletions.delete(l.table, nil)",
			pkg: "./agent", test: "TestReusedPodIPInheritsNoConnections/IPv4", wantOutput: "the next pod inherited a connection",
		},
		{
			name: "conntrack deletion skips IPv6 entries", file: "policy/conntrack/kernel/table.go", tags: kernelTag,
			right: "unix.NLM_F_DUMP, unix.AF_INET6)", wrong: "unix.NLM_F_DUMP, unix.AF_INET)",
			pkg: "./policy/conntrack/kernel", test: "TestDeleteByIPRemovesOnlyEntriesOfGivenIPs",
		},
		{
			name: "DEL deletes conntrack entries while the pod can still send", file: "agent/socket.go",
			right: " && a.policy.enforcer.HasSynced()", wrong: "",
			pkg: "./agent", test: "TestDelDeletesTheVethFirstUntilTheWatchesHaveSynced",
		},
		{
			name: "the agent lets a pod close for twelve hours", file: "agent/policy.go", tags: kernelTag,
			right: "ClosingPeriod: closingPeriod", wrong: "ClosingPeriod: 12 * time.Hour",
			pkg: "./agent", test: "TestAgentBlocksADeletedPodSoonAfterItsGracePeriod", wantOutput: "got a connected pod",
		},
	}
}
