package main

// routingMutants returns faults that hide a routing conflict, or route a connection where its peer cannot receive it.
func routingMutants() []mutant {
	return []mutant{{
		name: "a rule that selects one pod's IP goes unnoticed", file: "overlay/wireguard/route_check.go",
		right: "sources = append(sources, fromPod)", wrong: "_ = fromPod",
		pkg: "./overlay/wireguard", test: "TestRuleForOnePodIsAConflict", tags: kernelTag,
	}, {
		name: "a rule that selects the node's IP goes unnoticed", file: "overlay/wireguard/fib.go",
		right: "copies = append(copies, f)", wrong: "_ = f",
		pkg: "./overlay/wireguard", test: "TestRuleForNodeIPIsAConflict", tags: kernelTag,
	}, {
		name: "a floating IP's older connections are routed into the tunnel", file: "policy/compile/reply_path.go",
		right: "append(reply, fromOtherAddress...)", wrong: "append(reply, fromOtherAddress[:0]...)",
		pkg: "./cmd/kith-agent/internal/agent", test: "TestConnectionsToFloatingIPSurviveEnablingEncryption", tags: kernelTag, failsByTimeout: true,
	}}
}
