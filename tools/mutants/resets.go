package main

// resetMutants returns faults that remove a guard or a limit of connection resets.
func resetMutants() []mutant {
	const agent, controller = "./agent", "./policy/reset/controller"
	return append([]mutant{
		{
			name: "a reset does not wait for the API server", file: "agent/policy_resets.go",
			right: "CatchUp: pc.catchUpPods", wrong: "CatchUp: func(context.Context, []identity.PodKey) error { return nil }",
			pkg: agent, test: "TestResetWaitsForEachInputOfItsVerdict",
		},
		{
			name: "a reset of many pods does not wait for the watch", file: "agent/policy_resets.go",
			right: "pc.podsConfirmed().Before(start)", wrong: "start.IsZero()",
			pkg: agent, test: "TestResetOfManyPodsWaitsForTheWatchInsteadOfQueries",
		},
		{
			name: "a reset trusts stale Nodes", file: "agent/policy_resets.go",
			right: "pc.watches.IsStale(watchState(pc.watches, apiwatch.Nodes))", wrong: "false",
			pkg: agent, test: "TestResetIsNotConfirmedWithoutTheAPIServer",
		},
		{
			name: "a reset does not wait for deferred labels", file: "agent/policy_resets.go",
			right: "pc.input.HasDeferredLabels", wrong: "func(identity.PodKey) bool { return false }",
			pkg: agent, test: "TestResetWaitsForDeferredLabels",
		},
		{
			name: "denied connections are reset although resets are off", file: "agent/policy_resets.go",
			right: "if pc.resetsConnections() {", wrong: "if true {",
			pkg: agent, test: "TestResetAfterOffDisablesEachSourceOfResets",
		},
		{
			name: "DEL deletes conntrack entries while the pod can still send", file: "agent/socket.go",
			right: " && a.policy.enforcer.HasSynced()", wrong: "",
			pkg: agent, test: "TestDelDeletesTheVethFirstUntilTheWatchesHaveSynced",
		},
		{
			name: "the queue of resets has no limit", file: "policy/reset/controller/queue.go",
			right: "len(q.jobs) >= MaxEnds", wrong: "false",
			pkg: controller, test: "TestSenderLimitsItsQueues",
		},
		{
			name: "probes have no rate limit", file: "policy/reset/controller/sender.go",
			right: "time.Now(), attemptsPerRound)", wrong: "time.Now(), MaxEnds)",
			pkg: controller, test: "TestSilentEndsAreProbedAtALimitedRateAndThenDropped",
		},
		{
			name: "a segment resets an end that was not probed", file: "policy/reset/controller/sender.go",
			right: "case !s.session.probed[r.Socket]:", wrong: "case j == nil:",
			pkg: controller, test: "TestSegmentOfAnEndThatWasNotProbedIsIgnored",
		},
		{
			name: "a reset hits a connection that reuses the port", file: "policy/reset/controller/sender.go",
			right: " || j.IsReusedBy(entry)", wrong: " || j.IsReusedBy(entry) && false",
			pkg: controller, test: "TestReusedAddressesAreNotReset",
		},
		{
			name: "a notice resets another node's connections", file: "policy/reset/controller/notices.go",
			right: "supernet.AnyContains(m.from.PodCIDRs, n.Remote.Addr()) && ", wrong: "",
			pkg: controller, test: "TestNoticeEndsOnlyConnectionsOfItsSender",
		},
	}, lostIPMutants()...)
}

// lostIPMutants returns faults in the resets that follow a reboot or the deletion of a Node.
func lostIPMutants() []mutant {
	const controller, lostIPs = "./policy/reset/controller", "policy/reset/controller/lost_ips.go"
	return []mutant{
		{
			name: "an announced IP is vacant", file: lostIPs,
			right: "c.IsAnnounced(a), withheld[a]", wrong: "withheld[a]",
			pkg: controller, test: "TestConnectionToIPThatMayBeInUseIsNotReset",
		},
		{
			name: "the IP of a deferred pod is vacant", file: lostIPs,
			right: "c.IsAnnounced(a), withheld[a]", wrong: "c.IsAnnounced(a)",
			pkg: controller, test: "TestConnectionToIPThatMayBeInUseIsNotReset",
		},
		{
			name: "a pod that outlives its Node is forgotten", file: lostIPs,
			right: "case c.IsOutsidePodCIDRs(a):", wrong: "case false:",
			pkg: controller, test: "TestPeerOfDeletedNodeIsResetAfterItsPodIsRemoved",
		},
		{
			name: "a node whose own Node is deleted resets its pods' connections", file: "policy/reset/controller/rules.go",
			right: "|| isAttached ||", wrong: "|| isAttached && false ||",
			pkg: controller, test: "TestConnectionThatMaySurviveDeletionOfNodeIsNotReset",
		},
		{
			name: "a new Node's pods are refused in a deleted Node's range", file: "policy/compile/unassigned_ips.go", tags: kernelTag,
			right: "unowned.RemovePrefix(cidr)", wrong: "unowned.AddPrefix(cidr)",
			pkg: "./policy/internal/datapathtest", test: "TestLivePodsInPodCIDRsOfDeletedNodesAreNotRefused",
		},
	}
}
