package main

// bootProtectionMutants returns faults that leave a node without its guards after a reboot or a new installation.
func bootProtectionMutants() []mutant {
	const pkg, boot, bootTest = "./agent", "agent/boot.go", "TestRulesThatTheAgentSavesGuardPodTrafficAfterAReboot"
	return []mutant{
		{
			name: "the agent saves no pod guard", file: boot, tags: kernelTag,
			right: "return bootrules.TunnelTraffic{Nodes:", wrong: "pods = bootrules.PodTraffic{}\n\treturn bootrules.TunnelTraffic{Nodes:",
			pkg: pkg, test: bootTest, wantOutput: "pod of a peer",
		},
		{
			name: "the saved pod guard lacks the pod range", file: "agent/mesh.go", tags: kernelTag,
			right: "mc.cfg.PodCIDRs", wrong: "nil",
			pkg: pkg, test: bootTest, wantOutput: "pod of a later node",
		},
		{
			name: "the agent saves no rules for the next boot", file: "agent/agent.go", tags: kernelTag,
			right: "maps.Copy(tasks, a.bootTasks(a.boot))", wrong: "",
			pkg: pkg, test: bootTest, failsByTimeout: true, wantOutput: "the agent saves a guard",
		},
		{
			name: "a new installation drops protective settings", file: "agent/installrecord/config.go",
			right: "installation != r.Installation", wrong: "false",
			pkg: "./agent/installrecord", test: "TestNewInstallationMustWriteOutProtectedKeys",
		},
	}
}
