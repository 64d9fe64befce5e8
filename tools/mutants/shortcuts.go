package main

// shortcutMutants returns faults in the rules that give common packets their verdict early.
func shortcutMutants() []mutant {
	const guards, nodes, firewall = "policy/compile/internal/base/shortcuts.go", "policy/compile/shortcuts.go", "policy/nodefirewall/compile.go"
	compared := func(name, file, right, wrong string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, pkg: "./policy/sim", test: "TestShortcutsChangeNoResult"}
	}
	return []mutant{
		compared("a shortcut accepts a pod's forged source", guards, ", notKithInterface(device))", ")"),
		compared("a shortcut accepts cleartext to a pod", guards, " notIn(destination, cluster),", ""),
		compared("a shortcut accepts any destination from the tunnel", guards, "Lane(ruleset.InInterface), toOwn", "Lane(ruleset.InInterface), ruleset.InPrefix{Field: toOwn.Field, Prefix: cluster}"),
		compared("a shortcut lets a packet from the tunnel leave anywhere", nodes, "rule.Accept(base.Lane(ruleset.OutInterface))", "rule.Accept(base.Lane(ruleset.InInterface))"),
		compared("a shortcut lets a pod reach the node's loopback", guards, `"127.0.0.0/8"`, `"126.0.0.0/8"`),
		compared("a shortcut ignores a deleted node's pod CIDR", nodes, "slices.Concat(n.ReleasedCIDRs, n.PodRanges)", "slices.Concat(n.PodRanges)"),
		compared("a shortcut ignores the pod range", nodes, "slices.Concat(n.ReleasedCIDRs, n.PodRanges)", "slices.Concat(n.ReleasedCIDRs)"),
		compared("a shortcut takes a node's IP for a pod's", nodes, "slices.Concat(peers, n.Exceptions.NodeAddresses), pods.Contains", "g.Addresses[:0], pods.Contains"),
		compared("a shortcut lets a pod's IP reach a node's IP", nodes, "len(r.writer.current.Exceptions.NodeAddresses) > 0", "false"),
		compared("only a shortcut keeps a pod's source IP", "policy/compile/internal/base/hooks.go",
			"rule.New(rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), ruleset.KeepSource{Field: ruleset.IPSource})", "rule.Accept(rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource))"),
		compared("a shortcut accepts cleartext to a relay address", "policy/compile/network.go", "x.putRelayRules()", "x.addShortcuts(); x.putRelayRules()"),
		compared("a shortcut accepts DNAT to WireGuard's port", firewall, " ruleset.NoDNAT{},", ""),
	}
}
