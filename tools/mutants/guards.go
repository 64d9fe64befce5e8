package main

// antiSpoofingMutants returns faults that remove an anti-spoofing rule, or another rule that applies regardless of
// policy.
func antiSpoofingMutants() []mutant {
	const file, pkg = "policy/compile/internal/base/hooks.go", "./policy/internal/datapathtest"
	return []mutant{
		{
			name: "a pod can spoof any source IP", file: file, tags: kernelTag,
			right: "rule.Accept(rule.InSet(ruleset.SetPods4, ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource)),", wrong: "rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface)),",
			pkg: pkg, test: "TestPodsCannotSpoofSourceIPOrMAC/IPv4", wantOutput: "another pod's: passes true",
		},
		{
			name: "a pod can spoof its source MAC", file: file, tags: kernelTag,
			right: "rule.Accept(rule.InSet(ruleset.SetPods6, ruleset.InInterface, ruleset.EtherSource, ruleset.IP6Source)),", wrong: "rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface), rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Source)),",
			pkg: pkg, test: "TestPodsCannotSpoofSourceIPOrMAC/IPv6", wantOutput: "its own, another MAC: passes true",
		},
		{
			name: "a pod reaches its node's loopback addresses", file: file, tags: kernelTag,
			right: "rule.Goto(chainFromPod, ruleset.ToLoopback{}, rule.InInterface(veths)),", wrong: "",
			pkg: pkg, test: "TestPodsCannotReachNodeLoopback", wantOutput: "127.0.0.1: arrives true",
		},
		{
			name: "pod traffic to other nodes is not masqueraded", file: file, tags: kernelTag,
			right: "rule.New(rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), rule.InSet(ruleset.SetNodes4, ruleset.IPDestination), ruleset.Masquerade{}),", wrong: "",
			pkg: pkg, test: "TestTrafficToNodesIsAlwaysMasqueraded", wantOutput: "a node sees 10.244.1.10",
		},
		{
			name: "a pod can send router advertisements from its own IP", file: file, tags: kernelTag,
			right: "rule.Drop(Spoofed, ruleset.ICMPType{Protocol: 58, Type: ICMP6RouterAdvertisement}),", wrong: "",
			pkg: pkg, test: "TestPodsCannotSendRouterOrSpoofedNDPMessages", wantOutput: "ICMPv6 type 134",
		},
		{
			name: "a pod can send ICMPv6 redirects", file: file, tags: kernelTag,
			right: "rule.Drop(Spoofed, ruleset.ICMPType{Protocol: 58, Type: ICMP6Redirect}),", wrong: "",
			pkg: pkg, test: "TestPodsCannotSendRouterOrSpoofedNDPMessages", wantOutput: "ICMPv6 type 137",
		},
		{
			name: "a pod can send neighbor solicitations from another pod's IP", file: file, tags: kernelTag,
			right: "rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface), rule.InSet(ruleset.SetLinkLocal, ruleset.IP6Source), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborSolicitation})",
			wrong: "rule.Accept(rule.InSet(ruleset.SetUnblocked, ruleset.InInterface), ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborSolicitation})",
			pkg:   pkg, test: "TestPodsCannotSendRouterOrSpoofedNDPMessages", wantOutput: "ICMPv6 type 135",
		},
		{
			name: "packets to a closed veth are accepted", file: file,
			right: "rule.RegularChain(ChainToPod, []ruleset.Rule{rule.Drop(InterfaceBlocked)})", wrong: "rule.RegularChain(ChainToPod, []ruleset.Rule{rule.Accept()})",
			pkg: "./policy/sim", test: "TestGuardsDropSpoofedAndMisroutedPackets/to_a_closed_veth",
		},
	}
}

// icmpErrorMutants returns faults that let ICMP errors bypass policy, or that drop legitimate ones.
func icmpErrorMutants() []mutant {
	const file, pkg, test = "policy/compile/internal/base/icmp_errors.go", "./policy/internal/datapathtest", "TestICMPErrorsPassOnlyFromEndpointsOrRouters/IPv4"
	return []mutant{
		{
			name: "a pod can send ICMP errors about any connection", file: file, tags: kernelTag,
			right: "rule.Goto(chainPodICMPErrors, ruleset.Protocol{Number: protocol}", wrong: "rule.Goto(ChainICMPErrorTypes, ruleset.Protocol{Number: protocol}",
			pkg: pkg, test: test, wantOutput: "a pod to an isolated pod: passes true",
		},
		{
			name: "an external host can send ICMP errors about pod-to-pod connections", file: file,
			right: "rule.Drop(ICMPError, rule.InSet(ruleset.SetCluster4, ruleset.OriginalSource), rule.InSet(ruleset.SetCluster4, ruleset.ReplySource)),", wrong: "",
			pkg: "./policy/sim", test: "TestICMPErrorSourceMustBeOnPath",
		},
		{
			name: "a pod can send ICMP errors that match no connection", file: file, tags: kernelTag,
			right: "unknown = append(unknown, rule.Drop(ICMPError, t))", wrong: "unknown = append(unknown, rule.Accept(t))",
			pkg: pkg, test: test, wantOutput: "a pod to an unisolated pod about an unknown connection: passes true",
		},
		{
			name: "ICMP errors about a denied connection are accepted", file: file, tags: kernelTag,
			right: "ruleset.Rule{Exprs: []ruleset.Expr{t, ruleset.Verdict{Kind: ruleset.Return}}}", wrong: "rule.Accept(t)",
			pkg: pkg, test: "TestICMPErrorsOfDeniedConnectionsAreDropped/IPv4", wantOutput: "passes true, want false",
		},
		{
			name: "ICMP errors are not matched by their connection's port", file: "policy/compile/policy_rules.go", tags: kernelTag,
			right: "{match: ruleset.Protocol{Number: 1}, protocol: ruleset.ConnProtocol, port: ruleset.ServerPort, ipv4: true},", wrong: "{match: ruleset.Protocol{Number: 1}, protocol: ruleset.L4Proto, port: ruleset.SourcePort, ipv4: true},",
			pkg: pkg, test: "TestICMPErrorsOfAllowedConnectionsPass/IPv4",
		},
		{
			name: "a node can send ICMP errors about other nodes' connections", file: file,
			right: "rule.Goto(ChainMeshICMPErrors, ruleset.Protocol{Number: protocol}", wrong: "rule.Goto(ChainICMPErrorTypes, ruleset.Protocol{Number: protocol}",
			pkg: "./policy/sim", test: "TestICMPErrorSourceMustBeOnPath",
		},
	}
}

// meshPortMutants returns faults that expose the ports of the agents' mesh protocols to pods or external hosts.
func meshPortMutants() []mutant {
	const file, pkg, test = "policy/compile/internal/base/hooks.go", "./policy/internal/datapathtest", "TestPodsCannotReachMeshPorts/IPv4"
	return []mutant{
		{
			name: "pods reach other nodes' mesh ports", file: "policy/compile/internal/base/ingress_hooks.go", tags: kernelTag,
			right: "rule.Jump(chainMeshPortsForward, rule.InInterface(veths), rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),", wrong: "",
			pkg: pkg, test: test, wantOutput: "pod to another node, UDP port 7946: arrives true",
		},
		{
			name: "pods reach their node's mesh ports", file: file, tags: kernelTag,
			right: "rule.Jump(chainMeshPortsInput, rule.InInterface(veths), rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),", wrong: "",
			pkg: pkg, test: test, wantOutput: "pod to its node, UDP port 7946: arrives true",
		},
		{
			name: "a NodePort reaches the mesh ports", file: file, tags: kernelTag,
			right: "rule.Jump(chainMeshPortsInput, ruleset.HasDNAT{}, rule.InSet(ruleset.SetMeshPorts, ruleset.L4Proto, ruleset.DestinationPort)),", wrong: "",
			pkg: pkg, test: test, wantOutput: "external host by a node port, UDP port 8001: arrives true",
		},
		{
			name: "remote pods reach the mesh's ports", file: file, tags: kernelTag,
			right: "return rule.Jump(ChainMeshOnly, rule.InInterface(device),", wrong: `return rule.Jump(ChainMeshOnly, rule.InInterface(device+"x"),`,
			pkg: pkg, test: test, wantOutput: "remote pod, UDP port 7947: arrives true",
		},
	}
}

// underlayLeakMutants returns faults that let pod traffic enter or leave a node outside the tunnel, or with a false
// source IP.
func underlayLeakMutants() []mutant {
	const file, pkg = "policy/compile/internal/base/hooks.go", "./policy/internal/datapathtest"
	return []mutant{
		{
			name: "unencrypted pod packets from the underlay are accepted", file: file,
			right: "rule.Drop(CleartextIn, rule.InSet(ruleset.SetCluster4, ruleset.IPSource)),", wrong: "",
			pkg: "./policy/sim", test: "TestGuardsDropSpoofedAndMisroutedPackets/pod_in_clear_to_the_node",
		},
		{
			name: "unencrypted IPv6 pod packets from the underlay are accepted", file: file,
			right: "rule.Drop(CleartextIn, rule.InSet(ruleset.SetCluster6, ruleset.IP6Source)),", wrong: "",
			pkg: "./policy/sim", test: "TestGuardsDropSpoofedAndMisroutedPackets/pod_in_clear_to_the_node_over_IPv6",
		},
		{
			name: "IPv6 packets to remote pods leave unencrypted", file: file, tags: kernelTag,
			right: "rule.Drop(CleartextOut, rule.InSet(ruleset.SetCluster6, ruleset.IP6Destination)),", wrong: "",
			pkg: pkg, test: "TestPodIPsNeverCrossTheUnderlay/IPv6", wantOutput: "packet to a remote pod left by the underlay",
		},
		{
			name: "pod packets leave unencrypted when the tunnel route is missing", file: file, tags: kernelTag,
			right: "rule.Drop(CleartextOut, rule.InSet(ruleset.SetCluster4, ruleset.IPDestination)),\n\t\t\t\trule.Drop(CleartextOut, rule.InSet(ruleset.SetCluster6, ruleset.IP6Destination)),\n\t\t\t\t// Drop pod packets that were not masqueraded, such as those without a conntrack entry.\n\t\t\t\trule.Drop(Untranslated, rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), rule.NotInSet(ruleset.IPDestination, ruleset.SetNoMasq4)),",
			wrong: "", pkg: knownBugsPkg, test: "TestPodTrafficNeverLeavesUnencrypted/route_deleted", wantOutput: "with pod addresses on the underlay",
		},
		{
			name: "unmasqueraded pod packets leave the cluster", file: file, tags: kernelTag,
			right: "rule.Drop(Untranslated, rule.InSet(ruleset.SetLocalPodCIDRs4, ruleset.IPSource), rule.NotInSet(ruleset.IPDestination, ruleset.SetNoMasq4)),", wrong: "",
			pkg: pkg, test: "TestPacketsToDeletedNodeDoNotLeakToUnderlay/IPv4", wantOutput: "a packet of the connection left by the underlay",
		},
		{
			name: "hosts on the underlay reach pod IPs directly", file: file, tags: kernelTag,
			right: "rule.Drop(CleartextIn, rule.InSet(ruleset.SetCluster4, ruleset.IPDestination), rule.NotInSet(ruleset.IPSource, ruleset.SetNoMasq4)),", wrong: "",
			pkg: pkg, test: "TestUnderlayTrafficCannotReachPodsDirectly/IPv4", wantOutput: "an external host: reaches a pod true",
		},
		{
			name: "a NodePort hides a pod's source IP", file: "policy/compile/shortcuts.go", tags: kernelTag,
			right: "rule.New(append(exprs, ruleset.KeepSource{Field: f.source})...)", wrong: "rule.Accept(exprs...)",
			pkg: pkg, test: "TestPodSourceIPSurvivesNodePort/IPv4", wantOutput: "a pod is seen as",
		},
		{
			name: "a NodePort hides a pod's source IP because of equal NAT priorities", file: "policy/compile/internal/base/base.go", tags: kernelTag,
			right: "prioritySourceNAT       = 99", wrong: "prioritySourceNAT  = 100",
			pkg: pkg, test: "TestPodSourceIPSurvivesNodePort/IPv4", wantOutput: "first: a pod is seen as",
		},
		{
			name: "a local process can spoof another node's mesh IP over loopback", file: file, tags: kernelTag,
			right: "rule.Accept(rule.InInterface(\"lo\"), rule.InSet(ruleset.SetLocalMeshIPs4, ruleset.IPSource)),\n\t\t\t\trule.Accept(rule.InInterface(\"lo\"), rule.InSet(ruleset.SetLocalMeshIPs6, ruleset.IP6Source)),", wrong: `rule.Accept(rule.InInterface("lo")),`,
			pkg: pkg, test: "TestNodeCannotSpoofSourcesOverLoopback", wantOutput: "as another node's: arrives true",
		},
		{
			name: "tunnel traffic reaches destinations other than local pods", file: file, tags: kernelTag,
			right: "rule.Accept(rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Destination)),\n\t\t\trule.Drop(NotLocal),", wrong: "rule.Accept(rule.InSet(ruleset.SetLocalPodCIDRs6, ruleset.IP6Destination)),",
			pkg: pkg, test: "TestTunnelReachesOnlyLocalPodsAndMeshIP", wantOutput: "the node's address: reached true",
		},
		{
			name: "a node without a key gets no tunnel route", file: "overlay/compute.go",
			right: "for _, cidr := range n.PodCIDRs {\n\t\tb.addPodRoute", wrong: "for _, cidr := range n.PodCIDRs {\n\t\tif _, known := b.claims[n.Name]; !known {\n\t\t\tbreak\n\t\t}\n\t\tb.addPodRoute",
			pkg: "./overlay", test: "TestRoutesExistBeforePeerKeyIsKnown",
		},
		{
			name: "unused local pod IPs follow the default route", file: "overlay/compute.go",
			right: "b.mesh.LocalPodCIDRs = slices.Clone(own)", wrong: "",
			pkg: "./overlay", test: "TestComputeBuildsDualStackMesh",
		},
		{
			name: "the device is configured before the guard is installed", file: "overlay/engine/engine.go",
			right: "\te.AwaitGuardRules(ctx)\n", wrong: "\tdefer e.AwaitGuardRules(ctx)\n",
			pkg: "./overlay/engine", test: "TestCleartextBlockingRulesPrecedeDeviceChanges",
		},
		{
			name: "a deleted Node's pod CIDR is treated as external", file: "policy/compile/network.go",
			right: "slices.Concat(w.current.ReleasedCIDRs, nodes)", wrong: "slices.Concat(nodes)",
			pkg: "./policy/sim", test: "TestTrafficToDeletedNodeIsDropped",
		},
	}
}

// nodeHardeningMutants returns faults in the protection that must not depend on a running agent: the rules before
// startup and after exit, and the veth settings.
func nodeHardeningMutants() []mutant {
	return []mutant{
		{
			name: "no deny-all table is installed at first start", file: "policy/enforce/startup.go",
			right: "if err := e.table.Apply(ctx, ruleset.Diff(have, e.startupRuleset)); err != nil {\n\t\treturn fmt.Errorf(\"write initial deny-all table: %w\"", wrong: "if err := ctx.Err(); err != nil && false {\n\t\treturn fmt.Errorf(\"write initial deny-all table: %w\"",
			pkg: enforcePkg, test: "TestFirstStartInstallsDenyAllTableOnce",
		},
		{
			name: "the agent deletes its rules when it exits", file: "policy/enforce/enforcer.go",
			right: "case <-ctx.Done():\n\t\t\treturn nil\n\t\tcase u := <-e.updates:", wrong: "case <-ctx.Done():\n\t\t\treturn e.table.Apply(ctx, ruleset.Diff(e.startupRuleset, ruleset.Ruleset{}))\n\t\tcase u := <-e.updates:",
			pkg: enforcePkg, test: "TestFirstStartInstallsDenyAllTableOnce",
		},
		{
			name: "source routing stays enabled on pod veths", file: "cni/hostside.go", tags: kernelTag,
			right: "\t\t{Family: v4, Name: \"accept_source_route\", Value: \"0\"},\n", wrong: "",
			pkg: "./cni/veth", test: "TestSourceRoutingIsDisabledOnPodVeths", wantOutput: "ipv4: the pod's interface has accept_source_route=1",
		},
		{
			name: "neighbor entries for pods are not permanent", file: "cni/veth/netlink_objects.go", tags: kernelTag,
			right: "netlink.NUD_PERMANENT", wrong: "netlink.NUD_REACHABLE",
			pkg: "./cni/veth", test: "TestForgedARPAndNDPDoNotChangeNeighborEntries", failsByTimeout: true,
		},
	}
}
