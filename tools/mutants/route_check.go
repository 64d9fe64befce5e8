package main

// inRouteCheck are faults that hide a routing conflict from kith status.
func inRouteCheck() []mutant {
	return []mutant{{
		name: "a rule that selects one pod's IP goes unnoticed", file: "overlay/wireguard/route_check.go",
		right: "sources = append(sources, fromPod)", wrong: "_ = fromPod",
		pkg: "./overlay/wireguard", test: "TestRuleForOnePodIsAConflict", tags: inKernel,
	}}
}
