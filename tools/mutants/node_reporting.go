package main

// nodeReportingMutants returns faults that mark a node usable too early, leak data into a sysdump, or write Events too
// often.
func nodeReportingMutants() []mutant {
	const nodes, command = "overlay/kube/node_readiness.go", "cmd/kith/internal/sysdump/objects.go"
	return []mutant{
		{
			name: "pods come before policies", file: nodes,
			right: "len(reasons()) > 0", wrong: "len(reasons()) > 9",
			pkg: "./overlay/kube", test: "TestKeepUsableMarksNodeOnlyWhenReady",
		},
		{
			name: "a taint of others comes back or goes", file: nodes,
			right: `{"op": "test", "path": "/spec/taints", "value": node.Spec.Taints},`, wrong: "",
			pkg: "./overlay/kube", test: "TestMarkReadyKeepsConcurrentlyAddedTaints",
		},
		{
			name: "a bug report has all annotations", file: command,
			right: `!strings.HasPrefix(name, "kith.network/")`, wrong: `name == ""`,
			pkg: "./cmd/kith", test: "TestSysdumpOmitsSecrets",
		},
		{
			name: "a bug report has all fields", file: command,
			right: "if len(t) == 0 {", wrong: "if len(t) >= 0 {",
			pkg: "./cmd/kith", test: "TestSysdumpOmitsSecrets",
		},
		{
			name: "an event at each look", file: "events/events.go",
			right: "!recent && m.previousPoll[e]", wrong: "(!recent || recent) && m.previousPoll[e]",
			pkg: "./events", test: "TestOnlyLastingProblemsAreWrittenOncePerHour",
		},
	}
}
