package main

// secondaryInterfaceMutants returns faults that affect pods with a secondary interface, and nodes with Multus.
func secondaryInterfaceMutants() []mutant {
	const host = "agent/host"
	return []mutant{
		{
			name: "a pod replies to its node through a secondary interface", file: "cni/veth/podside.go", tags: kernelTag,
			right: "return syncReplyRules(link, addresses)", wrong: "return nil",
			pkg: "./cni/veth", test: "TestReplyRulesCoverOnlySubnetsOfSecondaryInterfaces", wantOutput: "want replies through eth0",
		},
		{
			name: "replies bypass a pod's own VPN", file: "cni/veth/reply_rules.go", tags: kernelTag,
			right: "= isSecondaryInterface(link, veth)", wrong: "= link.Attrs().Index != veth.Attrs().Index",
			pkg: "./cni/veth", test: "TestReplyRulesCoverOnlySubnetsOfSecondaryInterfaces", wantOutput: "want replies through net1",
		},
		{
			name: "the cleanup does not say that Multus still calls Kith", file: host + "/cleanup_files.go",
			right: "t.noteRemainingCallers(r)", wrong: "_ = r",
			pkg: "./" + host, test: "TestCleanupWarnsAboutConfigurationsThatStillCallKith",
		},
		{
			name: "the cleanup keeps the host ports of pods that Multus attached", file: host + "/pods.go", tags: kernelTag,
			right: "delegated...)", wrong: "delegated[:0]...)",
			pkg: "./" + host, test: "TestHostPortsOfPodsAttachedThroughMultusAreDeleted", wantOutput: "want no host port",
		},
	}
}
