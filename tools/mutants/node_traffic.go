package main

// nodeTrafficMutants returns faults that expose traffic between node addresses, or that cut a node off.
func nodeTrafficMutants() []mutant {
	const (
		guard, replies, routing = "policy/compile/node_guard.go", "policy/compile/reply_path.go", "overlay/routing.go"

		foreignRule, rebooted, forged = "TestForeignRoutingRuleDoesNotLeakNodeTraffic", "TestRebootedNodeReachesPeerBeforeItsAgentStarts", "TestForgedCleartextPacketCannotDivertConnectionFromTunnel"

		podsToNodes = "policy/compile/pods_to_nodes.go"
		ownNodePort = "TestNodeKeepsItsIPThroughOwnNodePortOnlyIfRepliesAreTunneled"
	)
	kernel := func(name, file, right, wrong, test string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, pkg: "./agent", test: test, tags: kernelTag}
	}
	waiting := func(name, file, right, wrong, test string) mutant {
		m := kernel(name, file, right, wrong, test)
		m.failsByTimeout = true
		return m
	}
	unit := func(name, file, right, wrong, test string) mutant {
		return mutant{name: name, file: file, right: right, wrong: wrong, pkg: "./overlay", test: test}
	}
	return []mutant{
		kernel("node traffic has no guard", guard, "nodeGuardChain(toPeer(chainNodeLeaving))", "nodeGuardChain(nil)", foreignRule),
		kernel("a node forwards decrypted traffic for its missing IP", guard, "append(rules, missingAddressRules()...)", "rules",
			"TestNodeDoesNotForwardDecryptedTrafficForItsMissingIP"),
		kernel("the guard misses a VPN's source address", guard, "rule.Drop(base.CleartextOut, ruleset.Mark(rerouted)),", "", foreignRule),
		waiting("a foreign rule stays ahead of Kith's", routing, "r.Priority-shift", "r.Priority-0*shift", foreignRule),
		kernel("a rule that captures node traffic is not reported", "overlay/wireguard/node_routes.go", "|| !slices.ContainsFunc(rules, isForeignRule)", "|| slices.ContainsFunc(rules, isForeignRule)", foreignRule),
		waiting("a reply to a rebooted node enters the tunnel", replies, "rule.New(opened, ruleset.SYNACK{}, ruleset.AddConnLabel{Bit: labelCleartextReply}),", "", rebooted),
		waiting("strict rp_filter drops a rebooted node", "overlay/wireguard/node_routes.go", `"src_valid_mark"), "1")`, `"src_valid_mark"), "0")`, rebooted),
		waiting("an early reverse path check drops cleartext from a peer", "policy/compile/reverse_path.go", "rule.New(g.setMark(g.UnderlayMark)),", "",
			"TestNodeTrafficPassesReversePathChecks"),
		kernel("strict rp_filter admits injected cleartext", "policy/compile/reverse_path.go", "rule.New(tunneled, g.setMark(0))", "rule.Return(tunneled)",
			"TestStrictRPFilterDropsCleartextOfTunneledConnection"),
		kernel("replies stay unencrypted after the agent starts", replies, "rule.Return(tunneled),", "rule.New(tunneled, ruleset.Counter{}),",
			"TestRebootedNodeReachesPeerWithoutRulesForPods"),
		kernel("cleartext from a peer is not counted", replies, "[]ruleset.Rule{rule.New(ruleset.Counter{})},", "nil,", rebooted),
		waiting("a reply from a floating address enters the tunnel", replies, "toOtherAddress = []ruleset.Rule{label(labelCleartextReply)}", "toOtherAddress = nil",
			"TestAddressesMissingFromNodeStatusStayReachable"),
		waiting("a forged SYN diverts an open connection", replies, "rule.New(opened, ruleset.SYNACK{},", "rule.New(opened,", forged),
		waiting("a forged datagram diverts a local client", replies, "ruleset.SourcePort, firstEphemeralPort, math.MaxUint16, identity.UDP),\n\t\t\t\tr.matchPortRange(ruleset.DestinationPort, 1, firstEphemeralPort-1,", "ruleset.SourcePort, 1, math.MaxUint16, identity.UDP),\n\t\t\t\tr.matchPortRange(ruleset.DestinationPort, 1, math.MaxUint16,", forged),
		kernel("a privileged source port becomes unprivileged", "policy/compile/exceptions.go", "privileged, protocol, withPrivilegedPort),",
			"privileged, protocol, withPort), rule.New(rule.OutInterface(device), toNode, privileged, protocol, withPrivilegedPort),", "TestMasqueradingKeepsPrivilegedSourcePortsBelow1024"),
		kernel("a node's own NodePort hides its IP", "policy/compile/network.go", "x.addOwnNodePortRules(f)", "", ownNodePort),
		kernel("a node's second IP reaches a remote pod's policies", "policy/compile/own_node_port.go", "n.NodeIPForMeshIP(mesh, policy.Accept))",
			"append(n.IPsForAction(policy.Accept), mesh)...)", ownNodePort),
		kernel("pods' connections to nodes have no guard", podsToNodes, "call(chainNodePodsGuard),", "nil,", "TestMisroutedPodConnectionsToNodesAreDropped"),
		kernel("replies to pods leave unencrypted", podsToNodes, "reply(tunneled, isReply), request(tunneled)", "rule.New(tunneled, ruleset.Counter{})",
			"TestOnlyPodConnectionsToNodesUseTunnelByDefault"),
		kernel("a large reply to a pod lowers the underlay's MTU", podsToNodes, "g.setMark(g.LocalRepliesMark)", "g.setMark(g.PodsMark)",
			"TestLargeRepliesToPodsLeaveUnderlayMTUAlone"),
		unit("a rebooted node routes its API traffic into a closed tunnel", "overlay/node_traffic.go", "if b.routing.TunnelClosed &&", "if false &&",
			"TestBlockedTunnelDefersNodeRoutesOnlyIfNoneExistYet"),
		unit("a closed tunnel removes node routes", "overlay/node_traffic.go", "&& !b.routing.CurrentMesh.routesNodeTraffic()", "", "TestBlockedTunnelDefersNodeRoutesOnlyIfNoneExistYet"),
	}
}
