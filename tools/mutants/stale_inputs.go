package main

// staleInputMutants returns faults that let an agent fall behind the API server, or hide that it has.
func staleInputMutants() []mutant {
	return []mutant{
		{
			name: "an unconfirmed watch causes no list", file: "internal/apiwatch/confirm.go",
			right: "s.scheduleList(pace)", wrong: "",
			pkg: "./internal/apiwatch", test: "TestSourceFollowsServerDespiteDeadWatch",
		},
		{
			name: "a refused watch causes no list", file: "internal/apiwatch/watch.go",
			right: "case apierrors.IsTooManyRequests(err)", wrong: "case apierrors.IsForbidden(err), apierrors.IsTooManyRequests(err)",
			pkg: "./internal/apiwatch", test: "TestSourceFollowsServerDespiteDeadWatch", says: "refused watch",
		},
		{
			name: "a slow list undoes newer events", file: "internal/apiwatch/list.go",
			right: "err == nil && !wentBack", wrong: "false",
			pkg: "./cmd/kith-agent/internal/agent", test: "TestSlowListDoesNotUndoNewerEvents",
		},
		{
			name: "a watch that is ahead of the server counts as current", file: "internal/apiwatch/confirm.go",
			right: "case isNewerVersion(reached,", wrong: "case false && isNewerVersion(reached,",
			pkg: "./internal/apiwatch", test: "TestSourceFollowsServerDespiteDeadWatch", says: "restore without a restart",
		},
		{
			name: "status does not compare nodes with the API server", file: "cmd/kith/internal/cluster/inputs.go",
			right: "else if !current {", wrong: "else if !current && false {",
			pkg: "./cmd/kith/internal/cluster", test: "TestOnlyNodeThatStaysBehindIsNamed",
		},
		{
			name: "the agent dials only the API server's ClusterIP", file: "cmd/kith-agent/internal/agent/api_dialer.go",
			right: "if address == d.service {", wrong: "if false {",
			pkg: "./cmd/kith-agent/internal/agent", test: "TestAPIDialerFallsBackToEndpoints",
		},
	}
}
