package main

// manifestAndCNIConfigMutants returns faults in reading and interpreting policy manifests, and in the CNI configuration
// and its delegate plugins.
func manifestAndCNIConfigMutants() []mutant {
	return []mutant{
		{
			name: "rules of a direction that is left out hold all the same", file: "policy/kube/translate.go",
			right: "\tif egress {\n\t\tp.Egress = &out", wrong: "\tif egress || len(out) > 0 {\n\t\tp.Egress = &out",
			pkg: "./policy/kube", test: "TestRulesOutsidePolicyTypesAreValidatedButIgnored",
		},
		{
			name: "a pod's own address is taken for a Service's", file: "policy/decide.go",
			right: "src.Key() == dst.Key() && !f.Hairpin {", wrong: "src.Key() == dst.Key() && f.Hairpin {",
			pkg: "./policy/ruleset/sim", test: "TestCompiledRulesMatchDecide",
		},
		{
			name: "a policy behind a forgotten --- is lost", file: "cmd/kith/manifest/duplicate_keys.go",
			right: "twice && key.Kind == yaml.ScalarNode {", wrong: "twice && key.Kind == yaml.ScalarNode && parent != nil {",
			pkg: "./cmd/kith/manifest", test: "TestExactlyTheExpectedErrorsAreReported",
		},
		{
			name: "a tenant's policy keeps everybody from reading the cluster", file: "cmd/kith/manifest/live.go",
			right: `!ok || m.Object == ""`, wrong: `!ok || m.Object != ""`,
			pkg: "./cmd/kith", test: "TestMalformedObjectsDoNotBreakCommands",
		},
		{
			name: "a list of CNI 1.1.0 alone", file: "cni/conflist/conflist.go",
			right: `oldestCNIVersion = "1.0.0"`, wrong: `oldestCNIVersion = "1.1.0"`,
			pkg: "./cni/conflist", test: "TestRenderMatchesGoldenFiles",
		},
		{
			name: "the agent is not asked where a delegate fails", file: "cmd/kith-cni/main.go",
			right: "if err := agentClient(conf).Del(ctx, newCall(cni.CommandDel, args)); err != nil {",
			wrong: "if failed != nil {\n\t\treturn failed\n\t}\n\tif err := agentClient(conf).Del(ctx, newCall(cni.CommandDel, args)); err != nil {",
			pkg:   "./cmd/kith-cni", test: "TestDelegateFailureReleasesAttachment",
		},
		{
			name: "all pods wait for portmap", file: "cni/delegate.go",
			right: "!= nil || len(ports) > 0", wrong: "!= nil || len(ports) >= 0",
			pkg: "./cmd/kith-cni", test: "TestDelegatesRunOnlyForPodsThatNeedThem",
		},
	}
}
