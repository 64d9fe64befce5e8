package main

// manifestAndCNIConfigMutants returns faults in reading and interpreting policy manifests, and in the CNI configuration
// and its delegate plugins.
func manifestAndCNIConfigMutants() []mutant {
	return []mutant{
		{
			name: "rules of a direction missing from policyTypes are enforced", file: "policy/kube/translate.go",
			right: "\tif egress {\n\t\tp.Egress = &out", wrong: "\tif egress || len(out) > 0 {\n\t\tp.Egress = &out",
			pkg: "./policy/kube", test: "TestRulesOutsidePolicyTypesAreValidatedButIgnored",
		},
		{
			name: "direct and hairpin traffic from a pod to itself are swapped", file: "policy/decide.go",
			right: "src.Key() == dst.Key() && !f.Hairpin {", wrong: "src.Key() == dst.Key() && f.Hairpin {",
			pkg: "./policy/sim", test: "TestCompiledRulesAgreeWithReferenceEvaluator",
		},
		{
			name: "a missing document separator silently drops a policy", file: "cli/manifest/duplicate_keys.go",
			right: "isDuplicate && key.Kind == yaml.ScalarNode {", wrong: "isDuplicate && key.Kind == yaml.ScalarNode && parent != nil {",
			pkg: "./cli/manifest", test: "TestExactlyTheExpectedErrorsAreReported",
		},
		{
			name: "one malformed object makes reading the cluster fail", file: "cli/manifest/live.go",
			right: `!ok || m.Object == ""`, wrong: `!ok || m.Object != ""`,
			pkg: "./cli", test: "TestMalformedObjectsDoNotBreakCommands",
		},
		{
			name: "the conflist offers only CNI version 1.1.0", file: "cni/conflist/conflist.go",
			right: `oldestCNIVersion = "1.0.0"`, wrong: `oldestCNIVersion = "1.1.0"`,
			pkg: "./cni/conflist", test: "TestRenderMatchesGoldenFiles",
		},
		{
			name: "DEL skips the agent when a delegate plugin fails", file: "cni/plugin/main.go",
			right: "if err := agentClient(conf).Del(ctx, newCall(cni.CommandDel, args)); err != nil {",
			wrong: "if failed != nil {\n\t\treturn failed\n\t}\n\tif err := agentClient(conf).Del(ctx, newCall(cni.CommandDel, args)); err != nil {",
			pkg:   "./cni/plugin", test: "TestDelegateFailureReleasesAttachment",
		},
		{
			name: "portmap runs for pods without hostPorts", file: "cni/delegate.go",
			right: "!= nil || len(ports) > 0", wrong: "!= nil || len(ports) >= 0",
			pkg: "./cni/plugin", test: "TestDelegatesRunOnlyForPodsThatNeedThem",
		},
	}
}
