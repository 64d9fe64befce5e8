package main

// routingMutants returns faults that hide a routing conflict, or route a connection where its peer cannot receive it.
func routingMutants() []mutant {
	return []mutant{{
		name: "a rule that selects one pod's IP goes unnoticed", file: "overlay/wireguard/route_check.go",
		right: "c.findPodIn(fib, r.From)", wrong: "c.findPodIn(fib, r.To)",
		pkg: "./overlay/wireguard", test: "TestRuleForOnePodIsAConflict", tags: kernelTag,
	}, {
		name: "a rule that selects the node's IP goes unnoticed", file: "overlay/wireguard/route_check.go",
		right: "own[max(i, 0)]", wrong: "own[0]",
		pkg: "./overlay/wireguard", test: "TestRuleForNodeIPIsAConflict", tags: kernelTag,
	}, {
		name: "a floating IP's older connections are routed into the tunnel", file: "policy/compile/reply_path.go",
		right: "append(reply, fromOtherAddress...)", wrong: "append(reply, fromOtherAddress[:0]...)",
		pkg: "./agent", test: "TestConnectionsToFloatingIPSurviveEnablingEncryption", tags: kernelTag, failsByTimeout: true,
	}}
}
