package main

// nodeFirewallMutants returns faults that open a node, or lock its operator out.
func nodeFirewallMutants() []mutant {
	const model, controller = "policy/nodefirewall", "policy/nodefirewall/controller"
	return []mutant{
		{
			name: "an agent is ready without its firewall", file: "policy/nodefirewall/controller/boot.go",
			right: "s.err != nil && c.inUse(s)", wrong: "false",
			pkg: "./policy/nodefirewall/controller", test: "TestNodeIsNotReadyWhileItsFirewallCannotBeWritten",
		},
		{
			name: "an edit of a confirmed list opens the ports", file: "policy/nodefirewall/management.go",
			right: " || listInTrial || m.LastConfirmed != nil", wrong: " || listInTrial",
			pkg: "./policy/nodefirewall", test: "TestEditAdmitsOnlyTheConfirmedAndTheNewList",
		},
		{
			name: "any node can prove an address", file: "policy/nodefirewall/controller/address_proofs.go",
			right: " && slices.Contains(s.Nodes, node)", wrong: "",
			pkg: "./policy/nodefirewall/controller", test: "TestOnlyAClaimantWithTheTokenProvesAnAddress",
		},
		{
			name: "the node firewall matches the port after DNAT", file: model + "/compile.go",
			right: "ruleset.OriginalDestinationPort}", wrong: "ruleset.ServerPort}",
			pkg: "./" + model, test: "TestCompiledRulesMatchReferenceAtAnyLaterTime",
		},
		{
			name: "any digest confirms a management list", file: model + "/management.go",
			right: "m.Confirmation == m.Digest", wrong: `m.Confirmation != ""`,
			pkg: "./" + model, test: "TestManagementPortsCloseOnlyWhenConfirmed",
		},
		{
			name: "a saved list counts without its digest", file: model + "/confirmed_list.go",
			right: " && r.digest() == o.Management.Confirmation", wrong: "",
			pkg: "./" + model, test: "TestRecreatedObjectRestrictsOnlyWithItsConfirmedList",
		},
		{
			name: "the reopen timer is renewed without the API server", file: controller + "/reopen_timer.go",
			right: "\t\treturn before\n", wrong: "",
			pkg: "./" + controller, test: "TestManagementPortsReopenWithoutAPIServerAndCloseWithADelay",
		},
		{
			name: "two short outages of a node open the API server's ports", file: controller + "/reopen_timer.go",
			right: "\t\t\tc.forgetReturnedNodes()\n", wrong: "",
			pkg: "./" + controller, test: "TestAPIServerPortsOpenOnlyForOneLongOutageOfANodeBehindNAT",
		},
	}
}
