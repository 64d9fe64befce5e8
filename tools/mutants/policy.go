package main

// The tests in knownBugsPkg reproduce the bugs of other policy engines. Those in enforcePkg check when rules are
// written to the kernel.
const (
	knownBugsPkg = "./agent"
	enforcePkg   = "./policy/enforce"
)

// policySemanticsMutants returns faults in translating and compiling policies, most of them known from other policy
// engines.
func policySemanticsMutants() []mutant {
	return []mutant{
		{
			name: "CVE-2023-27595, rules are removed on restart", file: "policy/enforce/enforcer.go",
			right: "if !e.HasSynced() {\n\t\t\tif err := e.restoreStartupTable(ctx)", wrong: "if false {\n\t\t\tif err := e.restoreStartupTable(ctx)",
			pkg: enforcePkg, test: "TestNothingIsWrittenBeforeWatchesHaveSynced",
		},
		{
			name: "CVE-2024-7598, a policy is deleted before its pods", file: "policy/kube/deferred_deletes.go",
			right: "n.DeletionTimestamp != nil", wrong: "false",
			pkg: "./policy/kube", test: "TestPolicyStaysUntilTerminatingNamespaceIsGone", failsByTimeout: true,
		},
		{
			name: "CVE-2025-64715, a selector that matches no pod allows all peers", file: "policy/kube/translate.go",
			right: "AllPeers: len(from) == 0,", wrong: "AllPeers: len(from) == 0 || from[0].NamespaceSelector != nil,",
			pkg: knownBugsPkg, test: "TestRuleMatchingNothingDoesNotAllowAll",
		},
		{
			name: "an empty rule list allows all traffic", file: "policy/kube/translate.go",
			right: "p.Ingress = &in", wrong: "if len(in) == 0 {\n\t\t\tin = policy.Rules{{AllPeers: true, AllPorts: true}}\n\t\t}\n\t\tp.Ingress = &in",
			pkg: knownBugsPkg, test: "TestRuleMatchingNothingDoesNotAllowAll",
		},
		{
			name: "CVE-2023-39347, pod labels forge a namespace", file: "policy/compile/peer_index.go",
			right: "selectorMatches(s.namespaceSelector, id.NamespaceLabels())", wrong: "(selectorMatches(s.namespaceSelector, id.NamespaceLabels()) || selectorMatches(s.namespaceSelector, id.Labels()))",
			pkg: knownBugsPkg, test: "TestPodLabelsCannotForgeNamespace",
		},
		{
			name: "a policy with an invalid scope widens access to other pods", file: "policy/kube/translate.go",
			right: "if scopeInvalid {", wrong: "if scopeInvalid && false {",
			pkg: "./policy/kube", test: "TestInvalidSelectorOrTypeDoesNotWidenAccess",
		},
		{
			name: "endPort is ignored", file: "policy/kube/translate.go",
			right: "last = *end", wrong: "_ = *end",
			pkg: knownBugsPkg, test: "TestPortRangeMatchesAllPortsUpToEndPort",
		},
		{
			name: "only the last except entry of an ipBlock applies", file: "policy/kube/translate.go",
			right: "out.Except = append(out.Except, except)", wrong: "out.Except = []netip.Prefix{except}",
			pkg: knownBugsPkg, test: "TestIPBlockExceptRangesStayDenied",
		},
		{
			name: "CVE-2026-25804, policy priorities overflow", file: "policy/policy.go",
			right: "cmp.Compare(p.Priority, q.Priority)", wrong: "cmp.Compare(int8(p.Priority), int8(q.Priority))",
			pkg: knownBugsPkg, test: "TestPriorityOrderIsPreservedWithManyPolicies",
		},
		{
			name: "the peers and ports of separate rules are merged", file: "policy/compile/group_compiler.go",
			right: "strings.Join(slices.Compact(names), \"\\n\\n\")", wrong: "\"\"",
			pkg: knownBugsPkg, test: "TestPeersOfOneRuleDoNotGetPortsOfAnother",
		},
		{
			name: "a reused pod IP keeps the old pod's identity", file: "identity/table.go",
			right: "return podOrderKey{r.created, r.uid, r.key()}.newerThan(podOrderKey{o.created, o.uid, o.key()})", wrong: "return false",
			pkg: knownBugsPkg, test: "TestReusedPodIPDoesNotInheritOldIdentity",
		},
		{
			name: "rules of a direction missing from policyTypes are enforced", file: "policy/kube/translate.go",
			right: "\tif egress {\n\t\tp.Egress = &out", wrong: "\tif egress || len(out) > 0 {\n\t\tp.Egress = &out",
			pkg: "./policy/kube", test: "TestRulesOutsidePolicyTypesAreValidatedButIgnored",
		},
	}
}

// policyBypassMutants returns faults in the nftables rules that let packets bypass policy or encryption, or that deny
// allowed ones.
func policyBypassMutants() []mutant {
	return []mutant{
		{
			name: "CVE-2022-0567, an egress allow bypasses the destination's ingress policy", file: "policy/compile/internal/base/ingress_hooks.go",
			right: "forward := []ruleset.Rule{", wrong: "forward := []ruleset.Rule{\nrule.Accept(rule.InSet(ruleset.SetSubjects4, ruleset.OriginalSource)),",
			pkg: knownBugsPkg, test: "TestEgressAllowDoesNotBypassIngress",
		},
		{
			name: "ingress policy is not enforced within one node", file: "policy/compile/internal/base/ipvs.go",
			right: "append(ingressDispatcher().entryRules(),",
			wrong: "append([]ruleset.Rule{rule.Jump(ingressDispatcher().chainName, rule.InInterface(Devices[0]))},",
			pkg:   knownBugsPkg, test: "TestPolicyAppliesBetweenPodsOnSameNode",
		},
		{
			name: "ICMP echo replies bypass policy", file: "policy/compile/internal/base/ingress_hooks.go",
			right: "rule.Jump(ChainICMPErrors, ruleset.State{States: ruleset.StateRelated}),", wrong: "rule.Accept(ruleset.ICMPType{Protocol: 1, Type: 0}),",
			pkg: knownBugsPkg, test: "TestICMPIsAllowedOnlyByRulesWithoutPorts",
		},
		{
			name: "established connections bypass policy", file: "policy/compile/internal/base/hooks.go",
			right: "rule.Goto(chainEgressDispatch, ruleset.State{States: ruleset.StateEstablished}),", wrong: "rule.Accept(ruleset.State{States: ruleset.StateEstablished}),",
			pkg: "./policy/sim", test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "CVE-2025-32793, a terminating pod's packets leave unencrypted", file: "policy/compile/internal/base/hooks.go",
			right: "rule.Drop(CleartextOut, rule.InSet(ruleset.SetCluster4, ruleset.IPDestination)),\n\t\t\t\trule.Drop(CleartextOut, rule.InSet(ruleset.SetCluster6, ruleset.IP6Destination)),\n\t\t\t\t// Drop pod packets that were not masqueraded, such as those without a conntrack entry.\n\t\t\t\trule.Drop(Untranslated, rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), rule.NotInSet(ruleset.IPDestination, ruleset.SetNoMasq4)),",
			wrong: "", pkg: knownBugsPkg, test: "TestTerminatingPodSendsNoCleartext",
		},
		{
			name: "only the last of a pod's tiers is evaluated", file: "policy/compile/entry_chains.go",
			right: "rules = append(rules, rule.Jump(name))", wrong: "rules = append(rules[:1], rule.Jump(name))",
			pkg: "./policy/sim", test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "the forward hook does not drop packets to a closed veth", file: "policy/compile/internal/base/ingress_hooks.go",
			right: "rule.Drop(InterfaceBlocked, rule.OutInterface(veths)),", wrong: "",
			pkg: "./policy/sim", test: "TestForwardHookDropsPacketsToBlockedVeth",
		},
		{
			name: "CVE-2020-10749, a pod can send router advertisements", file: "policy/compile/internal/base/hooks.go",
			right: "rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface), rule.InSet(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborAdvertisement}),",
			wrong: "rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface), rule.InSet(ruleset.SetLinkLocal, ruleset.IP6Source)),",
			pkg:   "./policy/sim", test: "TestGuardsDropSpoofedAndMisroutedPackets",
		},
		{
			name: "a full set of active connections denies IPs learned from DNS", file: "policy/compile/fqdn_chains.go",
			right: "rule.Goto(r.acceptChain, answered))", wrong: "rule.Goto(r.acceptChain, answered, refresh))",
			pkg: "./policy/sim", test: "TestFQDNRuleStillAllowsTrafficWhenConnectionSetIsFull",
		},
		{
			name: "untracked packets to the node-local DNS cache are dropped", file: "policy/compile/internal/base/no_conntrack.go", tags: kernelTag,
			right: "rule.Goto(chainUntracked, ruleset.State{States: ruleset.StateUntracked}),", wrong: "",
			pkg: "./policy/internal/datapathtest", test: "TestEgressPolicyAppliesToNodeLocalDNS", wantOutput: "accept all",
		},
		{
			name: "untracked packets bypass egress policy", file: "policy/compile/internal/base/untracked.go", tags: kernelTag,
			right: "untrackedDispatcher().entryRules()", wrong: "[]ruleset.Rule{}",
			pkg: "./policy/internal/datapathtest", test: "TestEgressPolicyAppliesToNodeLocalDNS", wantOutput: "deny its address, tier Admin",
		},
	}
}

// namespaceDeletionMutants returns faults in the handling of a deleted namespace's policies.
func namespaceDeletionMutants() []mutant {
	return []mutant{
		{
			name: "CVE-2024-7598, ordered deletion is trusted in a terminating namespace", file: "policy/kube/deferred_deletes.go",
			right: "d.orderedDeletion && d.namespaceActive(n.Namespace)", wrong: "d.orderedDeletion",
			pkg: "./policy/kube", test: "TestNamespaceCheckIsSkippedIfClusterDeletesPodsFirst",
		},
	}
}
