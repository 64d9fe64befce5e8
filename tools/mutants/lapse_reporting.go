package main

// lapseReportingMutants returns faults that make the status or a metric hide a problem, or show one that has ended.
func lapseReportingMutants() []mutant {
	return []mutant{
		{
			name: "errors match no alert", file: "metrics/collector.go",
			right: "string(p.Severity)}", wrong: `"warning"}`,
			pkg: "./metrics", test: "TestErrorOfAnyCodeMatchesAnAlert",
		},
		{
			name: "status omits the DaemonSet's Event", file: "cmd/kith/internal/cluster/daemonset_events.go",
			right: "last = e", wrong: "",
			pkg: "./cmd/kith", test: "TestStatusQuotesWhyAgentPodWasRejected", says: "webhook",
		},
		{
			name: "status skips checks silently", file: "cmd/kith/status.go",
			right: `k.Warn(fmt.Sprintf("not checked: whether %s (%v)", check, err))`, wrong: "",
			pkg: "./cmd/kith", test: "TestStatusNamesInstallationChecksThatItCouldNotMake",
		},
		{
			name: "a reused node IP is only a warning", file: "overlay/node_traffic.go",
			right: "return AddressReused", wrong: "return DuplicateAddress",
			pkg: "./overlay/engine", test: "TestReusedNodeIPIsAnErrorUntilDeadNodeIsDeleted",
		},
		{
			name: "ClaimRejected outlasts the acceptance of a key", file: "overlay/engine/diagnostics.go",
			right: "c.store.Unresolved()", wrong: "c.store.Rejected()",
			pkg: "./overlay/engine", test: "TestClaimRejectedEndsWithItsCause",
		},
		{
			name: "a gateway without an agent is available", file: "internal/egress/controller/status.go",
			right: ".Health == egress.AgentDown", wrong: ".Health == egress.Down",
			pkg: "./internal/egress/controller", test: "TestGatewayIsUnavailableWhileItsAgentIsDown",
		},
	}
}
