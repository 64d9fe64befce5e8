package main

// dnsMutants returns faults that let one pod's DNS responses starve other pods, or that trust the wrong DNS servers.
// Others delay, lose or duplicate the responses that the agent queues until their IPs are allowed.
func dnsMutants() []mutant {
	const dir, pkg = "policy/fqdn/tap/", "./policy/fqdn/tap"
	return []mutant{
		{
			name: "DNS responses have no per-pod rate limit", file: dir + "rules.go", tags: kernelTag,
			right: "add(chainHeld, append(t.overPodRateLimit(), gotoChain(chainRateLimited)),", wrong: "add(chainHeld,",
			pkg: pkg, test: "TestFloodDoesNotStarveOtherPods/70_addresses,_5,000_a_second",
		},
		{
			name: "DNS responses from any server are trusted", file: dir + "rules.go", tags: kernelTag,
			right: "append(f.matchAddrInSet(f.srcOffset, setServers), gotoChain(chainTrusted)),", wrong: "append(f.loadHeader(f.srcOffset, f.addrLen), gotoChain(chainTrusted)),",
			pkg: pkg, test: "TestOnlyTrustedServersAreInspected", failsByTimeout: true,
		},
		{
			name: "DNS responses are held while no agent reads them", file: dir + "rules.go", tags: kernelTag,
			right: "r = append(r, matchProtocolInSet(t, setHeartbeat)...)", wrong: "",
			pkg: pkg, test: "TestHeldResponsesAreAlwaysReleased/the_tap_stops_reading", failsByTimeout: true,
		},
		{
			name: "empty DNS responses are held", file: dir + "rules.go", tags: kernelTag,
			right: "concatExprs(udp, loadTransport(answerCountOffset, 2), []expr.Any{cmpEqual(0, 0), accept()}),", wrong: "",
			pkg: pkg, test: "TestEmptyResponsesBypassInspection", failsByTimeout: true,
		},
		{
			name: "held DNS responses never time out", file: dir + "tap.go", tags: kernelTag,
			right: "t.queue.releaseOverdue(now.Add(-t.holdTimeout))", wrong: "t.queue.releaseOverdue(now.Add(-t.holdTimeout - time.Hour))",
			pkg: pkg, test: "TestHeldResponsesAreAlwaysReleased/inspection_never_finishes", failsByTimeout: true,
		},
		{
			name: "held DNS responses are lost when the tap closes", file: dir + "tap.go", tags: kernelTag,
			right: "t.flushHeld()", wrong: "",
			pkg: pkg, test: "TestHeldResponsesAreAlwaysReleased/the_tap_is_closed", failsByTimeout: true,
		},
		{
			name: "the DNS queue drains one pod before it serves the others", file: dir + "queue.go",
			right: "n.roundRobin = append(n.roundRobin, link)", wrong: "n.roundRobin = append([]int{link}, n.roundRobin...)",
			pkg: pkg, test: "TestQueueIsRoundRobinAndBoundedPerPod",
		},
		{
			name: "a held DNS response is forwarded twice", file: dir + "queue.go",
			right: "return !was", wrong: "return was || !was",
			pkg: pkg, test: "TestEachHeldResponseIsForwardedOnce",
		},
		{
			name: "a full FQDN set evicts nothing for a new pod", file: "policy/fqdn/eviction.go",
			right: "largest.counts.in(set)-cache.namespace.counts.in(set)", wrong: "0",
			pkg: "./policy/fqdn", test: "TestFullSetEvictsFromPodsWithMostEntries",
		},
	}
}

// dnsNamespaceMutants returns faults that let one namespace's domain rules or DNS responses affect another's.
func dnsNamespaceMutants() []mutant {
	const dir, pkg = "policy/fqdn/tap/", "./policy/fqdn/tap"
	return []mutant{
		{
			name: "DNS responses above a namespace's rate use the node's", file: dir + "rules.go", tags: kernelTag,
			right: "t.logMissed(prefixRateLimited), []expr.Any{accept()})", wrong: "t.logMissed(prefixRateLimited))",
			pkg: pkg, test: "TestNamespaceCannotUseUpNodeRate",
		},
		{
			name: "DNS responses wait in a pod's qdisc", file: dir + "sender.go", tags: kernelTag,
			right: "unix.PACKET_QDISC_BYPASS, 1)", wrong: "unix.PACKET_QDISC_BYPASS, 0)",
			pkg: pkg, test: "TestShapedPodDoesNotBlockResponsesToOthers", failsByTimeout: true,
		},
		{
			name: "namespaces are not charged for DNS inspection", file: dir + "queue.go",
			right: "usedTime += elapsed", wrong: "usedTime += min(elapsed, 1)",
			pkg: pkg, test: "TestNamespacesGetEqualTime",
		},
		{
			name: "namespaces share the sets of a domain", file: "policy/compile/fqdn_rules.go",
			right: `kind += d.namespace + "/"`, wrong: "",
			pkg: "./policy/compile", test: "TestNamespacesShareNoDomainObjects",
		},
	}
}
