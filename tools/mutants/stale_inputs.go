package main

// staleInputMutants returns faults that let an agent fall behind the API server, or hide that it has.
func staleInputMutants() []mutant {
	return []mutant{
		{
			name: "an unconfirmed watch causes no list", file: "internal/kube/apiwatch/confirm.go",
			right: "s.scheduleList(pace)", wrong: "",
			pkg: "./internal/kube/apiwatch", test: "TestSourceFollowsServerDespiteDeadWatch",
		},
		{
			name: "a refused watch causes no list", file: "internal/kube/apiwatch/watch.go",
			right: "case apierrors.IsTooManyRequests(err)", wrong: "case apierrors.IsForbidden(err), apierrors.IsTooManyRequests(err)",
			pkg: "./internal/kube/apiwatch", test: "TestSourceFollowsServerDespiteDeadWatch", wantOutput: "refused watch",
		},
		{
			name: "a slow list undoes newer events", file: "internal/kube/apiwatch/list.go",
			right: "err == nil && !wentBack", wrong: "false",
			pkg: "./agent", test: "TestSlowListDoesNotUndoNewerEvents",
		},
		{
			name: "a watch that is ahead of the server counts as current", file: "internal/kube/apiwatch/confirm.go",
			right: "case isNewerVersion(reached,", wrong: "case false && isNewerVersion(reached,",
			pkg: "./internal/kube/apiwatch", test: "TestSourceFollowsServerDespiteDeadWatch", wantOutput: "restore without a restart",
		},
		{
			name: "status does not compare nodes with the API server", file: "cli/internal/cluster/inputs.go",
			right: "else if !current {", wrong: "else if !current && false {",
			pkg: "./cli/internal/cluster", test: "TestOnlyNodeThatStaysBehindIsNamed",
		},
		{
			name: "the agent dials only the API server's ClusterIP", file: "agent/api_dialer.go",
			right: "if address == d.service {", wrong: "if false {",
			pkg: "./agent", test: "TestAPIDialerFallsBackToEndpoints",
		},
	}
}
