package main

// egressGatewayMutants returns faults that let a selected pod use another source IP, or let a gateway send from
// the cluster's addresses.
func egressGatewayMutants() []mutant {
	return []mutant{
		{
			name: "one overlap rejects a whole EgressGateway", file: "policy/egress/resolve.go",
			right: "len(o.Routed()) > 0", wrong: "len(o.Conflicts) == 0",
			pkg: "./policy/egress", test: "TestConflictDropsOnlyTheOverlap",
		},
		{
			name: "age overrides priority", file: "policy/egress/resolve.go",
			right: "cmp.Or(comparePriority(a, b), ", wrong: "cmp.Or(",
			pkg: "./policy/egress", test: "TestPriorityOverridesAge",
		},
		{
			name: "a gateway may send from the cluster's addresses", file: "policy/egress/select.go",
			right: "subtract(all, internal)", wrong: "subtract(all, nil)",
			pkg: "./policy/egress", test: "TestRoutesAreDisjointAndAvoidTheCluster",
		},
		{
			name: "a pod leaves an EgressGateway before newer ones have arrived", file: "policy/compile/label_changes.go",
			right: "mayWiden || deselects", wrong: "mayWiden",
			pkg: "./policy/compile", test: "TestLabelChangeThatLeavesAnEgressGatewayIsDeferred",
		},
		{
			name: "a pod starts before its EgressGateway has arrived", file: "policy/enforce/pod_start.go",
			right: "EgressGateways: true", wrong: "EgressGateways: false",
			pkg: "./policy/enforce", test: "TestADDWaitsForEgressGateways",
		},
	}
}
