package main

// domainRuleMutants returns faults that make a domain rule allow a forged IP, or deny a resolved one.
func domainRuleMutants() []mutant {
	return []mutant{
		{
			name: "namespaces share the sets of a domain", file: "policy/compile/fqdn_rules.go",
			right: `kind += d.namespace + "/"`, wrong: "",
			pkg: "./policy/compile", test: "TestNamespacesShareNoDomainObjects",
		},
		{
			name: "DNS responses from any server are trusted", file: "policy/fqdn/tap/rules.go", tags: kernelTag,
			right: "append(f.matchAddrInSet(f.srcOffset, setServers), gotoChain(chainTrusted)),", wrong: "append(f.loadHeader(f.srcOffset, f.addrLen), gotoChain(chainTrusted)),",
			pkg: "./policy/fqdn/tap", test: "TestOnlyTrustedServersAreInspected", failsByTimeout: true,
		},
		{
			name: "the next agent forgets DNS answers", file: "policy/fqdn/recent_answers.go",
			right: "if saved, found := t.takeSavedPod(client, now); found {", wrong: "if saved, found := (compile.DNSClient{}), false; found {",
			pkg: "./policy/fqdn", test: "TestSavedAnswersApplyToDomainsGainedAcrossRestart",
		},
		{
			name: "a stopping agent withholds no DNS responses", file: "policy/fqdn/tracker.go",
			right: "if agentCtx.Err() != nil {", wrong: "if false {",
			pkg: "./policy/fqdn", test: "TestStoppingAgentWithholdsAnswersThatWouldBeBlocked",
		},
		{
			name: "one-way UDP ends with its DNS answer", file: "policy/compile/fqdn_chains.go", tags: kernelTag,
			right: "ruleset.State{States: ruleset.StateNew}, ruleset.Unconfirmed{})", wrong: "ruleset.State{States: ruleset.StateNew})",
			pkg: "./policy/internal/datapathtest", test: "TestOneWayUDPOutlivesItsDNSAnswer", failsByTimeout: true,
		},
	}
}
