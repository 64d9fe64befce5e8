package main

// podDetachMutants returns faults that deliver a packet that was in flight while its pod's attachment was removed.
func podDetachMutants() []mutant {
	const static, ipvs = "policy/compile/internal/base/hooks.go", "policy/compile/internal/base/ipvs.go"
	inFlight := func(name, file, right, wrong, says string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, says: says, pkg: "./policy/internal/datapathtest", test: "TestPodRemovalDropsPacketsInFlight/IPv4", tags: kernelTag}
	}
	return []mutant{
		inFlight("a detached pod reaches a pod without policies", ipvs, "dropFromBlockedVeth(),", "", "delivers a reply"),
		inFlight("an ingress rule admits a detached pod", static, "{dropFromBlockedVeth(), rule.Jump(", "{rule.Jump(", "→ pod2"),
		inFlight("a detached pod reaches its node", static, ", []ruleset.Rule{dropFromBlockedVeth()}", "", "→ router"),
	}
}
