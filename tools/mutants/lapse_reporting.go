package main

// lapseReportingMutants returns faults that make the status or a metric hide a problem, or show one that has ended.
func lapseReportingMutants() []mutant {
	return []mutant{
		{
			name: "errors match no alert", file: "agent/metrics/collector.go",
			right: "string(p.Severity)}", wrong: `"warning"}`,
			pkg: "./agent/metrics", test: "TestErrorOfAnyCodeMatchesAnAlert",
		},
		{
			name: "status omits the DaemonSet's Event", file: "cli/internal/cluster/daemonset_events.go",
			right: "last = e", wrong: "",
			pkg: "./cli", test: "TestStatusQuotesWhyAgentPodWasRejected", wantOutput: "webhook",
		},
		{
			name: "status skips checks silently", file: "cli/status.go",
			right: `client.Warn(fmt.Sprintf("not checked: whether %s (%v)", check, err))`, wrong: "",
			pkg: "./cli", test: "TestStatusNamesInstallationChecksThatItCouldNotMake",
		},
		{
			name: "a reused node IP is only a warning", file: "overlay/node_traffic.go",
			right: "return AddressReused", wrong: "return DuplicateAddress",
			pkg: "./overlay/engine", test: "TestReusedNodeIPIsAnErrorUntilDeadNodeIsDeleted",
		},
		{
			name: "ClaimRejected outlasts the acceptance of a key", file: "overlay/engine/problems.go",
			right: "c.store.Unresolved()", wrong: "c.store.Rejected()",
			pkg: "./overlay/engine", test: "TestClaimRejectedEndsWithItsCause",
		},
		{
			name: "a gateway without an agent is available", file: "policy/egress/controller/status.go",
			right: ".Health == egress.AgentDown", wrong: ".Health == egress.Down",
			pkg: "./policy/egress/controller", test: "TestGatewayIsUnavailableWhileItsAgentIsDown",
		},
	}
}
