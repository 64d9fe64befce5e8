package main

// suggestedRuleMutants returns faults that make a suggested rule admit more clients or ports than it needs.
func suggestedRuleMutants() []mutant {
	const pkg, rules, singleNodeTest = "./cli", "policy/suggest/rules.go", "TestSuggestRestrictsAServicesClientsOnASingleNode"
	return []mutant{
		{
			name: "suggest writes a rule without peers", file: rules,
			right: "if len(rule.Peers) > 0 {", wrong: "if true {",
			pkg: pkg, test: "TestSuggestWritesNoRuleWithoutPeers", wantOutput: "got admitted=true",
		},
		{
			name: "suggest opens a port range to all clients", file: rules,
			right: " || pp.peerKind == serviceClients", wrong: "",
			pkg: pkg, test: "TestSuggestOpensOnlyAServicesOwnPortsToAllClients", wantOutput: "got admitted=true",
		},
		{
			name: "suggest admits a single node as if it forwarded clients", file: "policy/suggest/service_clients.go",
			right: " || len(cs.Nodes) == 1", wrong: "",
			pkg: pkg, test: singleNodeTest,
		},
		{
			name: "suggest counts one Node as several", file: "policy/suggest/nodes.go",
			right: "len(req.Cluster.Nodes) > 1", wrong: "true",
			pkg: pkg, test: singleNodeTest,
		},
		{
			name: "suggest counts the one node of all pods as several", file: "policy/suggest/nodes.go",
			right: "len(names) > 1", wrong: "true",
			pkg: pkg, test: "TestSuggestWritesNoRuleWithoutPeers", wantOutput: "got admitted=true",
		},
		{
			name: "a verdict depends on the receiving node in a cluster of one", file: "policy/frontend/receiving_node.go",
			right: "len(c.Nodes) == 1 || ", wrong: "",
			pkg: pkg, test: singleNodeTest,
		},
	}
}
