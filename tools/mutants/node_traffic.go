package main

// nodeTrafficMutants returns faults that expose traffic between node addresses, or that show a pod's policies the wrong
// IP of a node.
func nodeTrafficMutants() []mutant {
	const (
		guard, replies = "policy/compile/node_guard.go", "policy/compile/reply_path.go"

		foreignRule, forged = "TestForeignRoutingRuleDoesNotLeakNodeTraffic", "TestForgedCleartextPacketCannotDivertConnectionFromTunnel"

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
		kernel("strict rp_filter admits injected cleartext", "policy/compile/reverse_path.go", "rule.New(tunneled, g.setMark(0))", "rule.Return(tunneled)",
			"TestStrictRPFilterDropsCleartextOfTunneledConnection"),
		kernel("replies stay unencrypted after the agent starts", replies, "rule.Return(tunneled),", "rule.New(tunneled, ruleset.Counter{}),",
			"TestRebootedNodeReachesPeerWithoutRulesForPods"),
		waiting("a forged SYN diverts an open connection", replies, "rule.New(opened, ruleset.SYNACK{},", "rule.New(opened,", forged),
		waiting("a forged datagram diverts a local client", replies, "ruleset.SourcePort, firstEphemeralPort, math.MaxUint16, identity.UDP),\n\t\t\t\tr.matchPortRange(ruleset.DestinationPort, 1, firstEphemeralPort-1,", "ruleset.SourcePort, 1, math.MaxUint16, identity.UDP),\n\t\t\t\tr.matchPortRange(ruleset.DestinationPort, 1, math.MaxUint16,", forged),
		kernel("a node's own NodePort hides its IP", "policy/compile/network.go", "x.addOwnNodePortRules(f)", "", ownNodePort),
		kernel("a node's second IP reaches a remote pod's policies", "policy/compile/own_node_port.go", "n.NodeIPForMeshIP(mesh, policy.Accept))",
			"append(n.IPsForAction(policy.Accept), mesh)...)", ownNodePort),
		kernel("pods' connections to nodes have no guard", podsToNodes, "call(chainNodePodsGuard),", "nil,", "TestMisroutedPodConnectionsToNodesAreDropped"),
		kernel("replies to pods leave unencrypted", podsToNodes, "reply(tunneled, isReply), request(tunneled)", "rule.New(tunneled, ruleset.Counter{})",
			"TestOnlyPodConnectionsToNodesUseTunnelByDefault"),
		unit("a closed tunnel removes node routes", "overlay/node_traffic.go", "&& !b.routing.CurrentMesh.routesNodeTraffic()", "", "TestBlockedTunnelDefersNodeRoutesOnlyIfNoneExistYet"),
	}
}
