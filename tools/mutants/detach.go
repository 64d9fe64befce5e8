package main

// podDetachMutants returns faults in the removal of a pod's attachment that only a packet in flight or a crash reveals.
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
	}
}
