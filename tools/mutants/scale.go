package main

// scaleMutants returns faults that break the optimizations for large clusters.
func scaleMutants() []mutant {
	return []mutant{
		{
			name: "only the first page is listed", file: "internal/kube/paging/paging.go",
			right: `o.Continue == "" {`, wrong: "true {", pkg: "./internal/kube/apiwatch", test: "TestListTransformsEachPageBeforeFetchingNext",
		},
		{
			name: "a change of an unused Node label counts as a change", file: "overlay/kube/labels.go",
			right: "if f.keys[key] {", wrong: "if true {", pkg: "./overlay/kube", test: "TestUnusedLabelChangeDoesNotNotifySubscribers",
		},
		{
			name: "a policy arrives without its Node labels", file: "agent/policy_node_labels.go",
			right: "&& pc.nodeWatch.HasSynced() {", wrong: "&& false {", pkg: "./agent", test: "TestAddingPolicyProvidesItsNodeLabels",
		},
		{
			name: "a policy overtakes Node labels", file: "policy/enforce/input.go",
			right: "in.enforcer.put(allObjectsKey[policy.Node]{}, func", wrong: "in.enforcer.Update(func", pkg: "./policy/enforce", test: "TestPolicyIsAppliedAfterEarlierNodeChange",
		},
		{
			name: "grants ignore new claims", file: "overlay/engine/nodes.go",
			right: "nodes || claims ||", wrong: "nodes || claims && false ||", pkg: "./overlay/engine", test: "TestNodesAreRevalidatedOnlyWhenInputsChange",
		},
	}
}
