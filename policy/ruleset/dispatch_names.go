package ruleset

// The sets of pod IPs that must reach a verdict in a direction. Each has the same keys as the verdict map of its direction.
const (
	SetIsolatedEgress4  = "isolatedegress4"
	SetIsolatedEgress6  = "isolatedegress6"
	SetIsolatedIngress4 = "isolatedingress4"
	SetIsolatedIngress6 = "isolatedingress6"
)

// The chains that repeat the egress checks for traffic to a local pod. The two base chains are empty while the fast path is active.
const (
	ChainRecheck        = "recheck"
	ChainRecheckForward = "forward_recheck"
	ChainRecheckOutput  = "output_recheck"
)
