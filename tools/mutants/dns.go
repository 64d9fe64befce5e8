package main

// dnsMutants returns faults that let one pod's DNS responses starve other pods, trust the wrong servers, or delay, lose
// or duplicate held responses.
func dnsMutants() []mutant {
	const dir, pkg = "policy/dns/tap/", "./policy/dns/tap"
	return []mutant{
		{
			name: "a pod has no pace", file: dir + "rules.go", tags: kernelTag,
			right: "add(chainHeld, append(t.overPodRateLimit(), gotoChain(chainRateLimited)),", wrong: "add(chainHeld,",
			pkg: pkg, test: "TestFloodDoesNotStarveOtherPods/70_addresses,_5,000_a_second",
		},
		{
			name: "every answer from port 53 is a name server's", file: dir + "rules.go", tags: kernelTag,
			right: "append(f.matchAddrInSet(f.srcOffset, setServers), gotoChain(chainTrusted)),", wrong: "append(f.loadHeader(f.srcOffset, f.addrLen), gotoChain(chainTrusted)),",
			pkg: pkg, test: "TestOnlyTrustedServersAreInspected", failsByTimeout: true,
		},
		{
			name: "answers are held though nobody reads", file: dir + "rules.go", tags: kernelTag,
			right: "r = append(r, matchProtocolInSet(t, setHeartbeat)...)", wrong: "",
			pkg: pkg, test: "TestHeldResponsesAreAlwaysReleased/nobody_reads", failsByTimeout: true,
		},
		{
			name: "what says nothing waits", file: dir + "rules.go", tags: kernelTag,
			right: "concat(udp, loadTransport(answerCountOffset, 2), []expr.Any{cmpEqual(0, 0), accept()}),", wrong: "",
			pkg: pkg, test: "TestEmptyResponsesAreNotHeld", failsByTimeout: true,
		},
		{
			name: "answers are held for as long as it takes", file: dir + "tap.go", tags: kernelTag,
			right: "t.queue.releaseOverdue(now.Add(-t.holdTimeout))", wrong: "t.queue.releaseOverdue(now.Add(-t.holdTimeout - time.Hour))",
			pkg: pkg, test: "TestHeldResponsesAreAlwaysReleased/nobody_is_done_hearing_it", failsByTimeout: true,
		},
		{
			name: "what is held ends with us", file: dir + "tap.go", tags: kernelTag,
			right: "t.flushHeld()", wrong: "",
			pkg: pkg, test: "TestHeldResponsesAreAlwaysReleased/the_tap_is_closed", failsByTimeout: true,
		},
		{
			name: "a pod is heard until nothing waits for it", file: dir + "queue.go",
			right: "q.roundRobin = append(q.roundRobin, link)", wrong: "q.roundRobin = append([]int{link}, q.roundRobin...)",
			pkg: pkg, test: "TestQueueIsRoundRobinAndBoundedPerPod",
		},
		{
			name: "what is held is sent twice", file: dir + "queue.go",
			right: "return !was", wrong: "return was || !was",
			pkg: pkg, test: "TestEachHeldResponseIsForwardedOnce",
		},
		{
			name: "who comes late to a name's set learns nothing", file: "policy/fqdn/eviction.go",
			right: "more := largest.countBySet[e.Set] - cache.countBySet[e.Set]", wrong: "more := largest.countBySet[e.Set] - largest.countBySet[e.Set]",
			pkg: "./policy/fqdn", test: "TestFullSetEvictsFromLargestPods",
		},
	}
}
