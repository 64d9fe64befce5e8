package main

// staleInputMutants returns faults that make a node enforce outdated or incomplete policies, labels or pod IPs.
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
			name: "only the first page is listed", file: "internal/kube/paging/paging.go",
			right: `o.Continue == "" {`, wrong: "true {", pkg: "./internal/kube/apiwatch", test: "TestListTransformsEachPageBeforeFetchingNext",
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
			name: "an update runs before earlier queued changes are applied", file: "policy/enforce/enforcer.go",
			right: "e.pendingChanges.applyAll(e.compiler)", wrong: "",
			pkg: enforcePkg, test: "TestUpdateSeesEarlierPendingChanges",
		},
		{
			name: "a pod IP announcement expires during an API outage", file: "policy/enforce/announcing_gate.go",
			right: "for _, at := range c.WithoutStatusIP() {", wrong: "for _, at := range c.WithoutStatusIP()[:0] {",
			pkg: "./policy/enforce", test: "TestAnnouncementIsRenewedUntilStatusHasIPs", wantOutput: "without IPs in the status",
		},
	}
}
