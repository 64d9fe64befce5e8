package main

// nodeReportingMutants returns faults that mark a node usable too early, leak data into a sysdump, or write Events too
// often.
func nodeReportingMutants() []mutant {
	const nodes, command = "overlay/kube/node_readiness.go", "cli/sysdump/objects.go"
	return []mutant{
		{
			name: "a denial from a high source port gets no Event", file: "policy/flow/denialevents/denial.go",
			right: "return isTestPod(", wrong: "return r.Source.Port >= flow.FirstProbePort || isTestPod(",
			pkg: "./policy/flow/denialevents", test: "TestDenialCreatesEventOnEachLocalPod",
		},
		{
			name: "a node is marked usable before its agent is ready", file: nodes,
			right: "len(reasons()) > 0", wrong: "len(reasons()) > 9",
			pkg: "./overlay/kube", test: "TestNodeNetworkIsMarkedAvailableOnlyWhenAgentIsReady",
		},
		{
			name: "removing the startup taint overwrites concurrent taint changes", file: nodes,
			right: `{"op": "test", "path": "/spec/taints", "value": node.Spec.Taints},`, wrong: "",
			pkg: "./overlay/kube", test: "TestMarkReadyKeepsConcurrentlyAddedTaints",
		},
		{
			name: "a sysdump includes all annotations", file: command,
			right: `!strings.HasPrefix(name, "kith.network/")`, wrong: `name == ""`,
			pkg: "./cli", test: "TestSysdumpOmitsSecrets",
		},
		{
			name: "a sysdump includes all object fields", file: command,
			right: "if len(t) == 0 {", wrong: "if len(t) >= 0 {",
			pkg: "./cli", test: "TestSysdumpOmitsSecrets",
		},
		{
			name: "an Event is written on every poll", file: "agent/events/events.go",
			right: "!recent && h.previousPoll[e]", wrong: "(!recent || recent) && h.previousPoll[e]",
			pkg: "./agent/events", test: "TestPersistentProblemCreatesOneEventPerHour",
		},
	}
}
