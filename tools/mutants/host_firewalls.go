package main

// hostFirewallMutants returns faults that let another firewall drop traffic, or lose a rule's effect, without a report.
func hostFirewallMutants() []mutant {
	const check, keeper = "agent/firewallcheck", "cni/firewall"
	return []mutant{
		{
			name: "a firewall is checked against the local pod CIDR only", file: check + "/requirements.go",
			right: "endpoint{peer.pod, device}, p.pod", wrong: "endpoint{p.self.pod, device}, p.pod",
			pkg: "./" + check, test: "TestNewNodeOutsideAllowedCIDRsIsReported", tags: "kernel",
		},
		{
			name: "a rule that drops a tunnel port is only a warning", file: check + "/remedies.go",
			right: "d.ByDefault || n.onePort", wrong: "d.ByDefault",
			pkg: "./" + check, test: "TestSingleRuleThatDropsTunnelPortIsAnError", tags: "kernel",
		},
		{
			name: "bypassed rules in DOCKER-USER are not reported", file: "internal/linux/netwalk/search.go",
			right: `name != "DOCKER-USER" && `, wrong: "",
			pkg: "./" + keeper, test: "TestBypassedDropRulesAreReported/DOCKER-USER", tags: "kernel",
		},
		{
			name: "a strict reverse path check drops the packets of the idle lane", file: "overlay/routing.go",
			right: "len(lanes) > 0", wrong: "len(lanes) < 0", failsByTimeout: true,
			pkg: "./agent", test: "TestBothLanesPassReversePathChecks", tags: "kernel",
		},
		{
			name: "ufw drops the agents' messages inside the tunnel", file: keeper + "/accept_rules.go",
			right: "range r.Options.TunnelPorts", wrong: "range r.Options.TunnelPorts[:0]",
			pkg: "./" + keeper, test: "TestTunnelPortsAreAcceptedAfterAdminRules", tags: "kernel",
		},
		{
			name: "kith test connects between nodes over IPv4 only", file: "cli/internal/nodepaths/paths.go",
			right: "{netip.Addr.Is4, netip.Addr.Is6}", wrong: "{netip.Addr.Is4}",
			pkg: "./cli/internal/nodepaths", test: "TestPlanCoversEachClassOfPortsInEachFamily",
		},
		{
			name: "honorForwardRules has no effect", file: keeper + "/accept_rules.go",
			right: "afterDrops: r.Options.HonorForwardRules", wrong: "afterDrops: false",
			pkg: "./" + keeper, test: "TestHonorForwardRulesAppliesDropRulesToPods", tags: "kernel",
		},
	}
}
