package main

// joinWiringMutants returns faults in how the agent tells a join from a restart, and in what it does on a join.
func joinWiringMutants() []mutant {
	const pkg, test = "./agent", "TestOnlyTheFirstAgentOfANodeJoinsTheMesh"
	const agent, join = "agent/agent.go", "agent/mesh_join.go"
	const tooEarly = "new node without a tunnel"
	return []mutant{
		{
			name: "the agent's readiness ignores missing tunnels", file: "agent/report.go", tags: kernelTag,
			right: `a.mesh.joinPendingReason(); reason != ""`, wrong: "a.mesh.joinPendingReason(); false",
			pkg: pkg, test: test, wantOutput: tooEarly,
		},
		{
			name: "the agent takes every join for a restart", file: join, tags: kernelTag,
			right: "NewNode: storedClaim == nil", wrong: "NewNode: false",
			pkg: pkg, test: test, wantOutput: tooEarly,
		},
		{
			name: "the agent looks for an earlier claim after it has signed one", file: join, tags: kernelTag,
			right: "m := mc.newJoinedMesh(", wrong: "_, storedClaim = mc.localNode.Claim.Current()\n\tm := mc.newJoinedMesh(",
			pkg: pkg, test: test, wantOutput: tooEarly,
		},
		{
			name: "the CNI configuration does not wait for tunnels", file: agent, tags: kernelTag,
			right: "notReadyReasons: a.notReadyReasons,", wrong: "notReadyReasons: a.localNotReadyReasons,",
			pkg: pkg, test: test, wantOutput: tooEarly,
		},
		{
			name: "the readiness probe does not wait for tunnels", file: agent, tags: kernelTag,
			right: "Health.Port, a.notReadyReasons", wrong: "Health.Port, a.localNotReadyReasons",
			pkg: pkg, test: test, wantOutput: tooEarly,
		},
		{
			name: "the Node's condition does not wait for tunnels", file: agent, tags: kernelTag,
			right: "KeepNetworkReady(ctx, a.notReadyReasons", wrong: "KeepNetworkReady(ctx, a.localNotReadyReasons",
			pkg: pkg, test: test, wantOutput: tooEarly,
		},
		{
			name: "CNI operations do not wait for tunnels", file: "agent/socket.go", tags: kernelTag,
			right: "reasons := a.notReadyReasons()", wrong: "reasons := a.localNotReadyReasons()",
			pkg: pkg, test: test, wantOutput: tooEarly,
		},
		{
			name: "the agent adopts no key generation", file: join, tags: kernelTag,
			right: "signed == nil {", wrong: "signed == nil && false {",
			pkg: pkg, test: test, wantOutput: "want the cluster's",
		},
		{
			name: "the agent adopts a key generation without the Nodes' claims", file: join, tags: kernelTag,
			right: "mc.claims.SetNodes(mc.validatedNodes.List())", wrong: "nil",
			pkg: pkg, test: test, wantOutput: "want the cluster's",
		},
		{
			name: "the agent takes every restart for a join", file: join, tags: kernelTag,
			right: "NewNode: storedClaim == nil", wrong: "NewNode: true",
			pkg: pkg, test: test, wantOutput: "restarted agent",
		},
	}
}

// protectionWiringMutants returns faults with which the agent leaves a working protection unused.
func protectionWiringMutants() []mutant {
	const pkg, boot, policy = "./agent", "agent/boot.go", "agent/policy.go"
	const bootTest, closingTest = "TestRulesThatTheAgentSavesGuardPodTrafficAfterAReboot", "TestAgentBlocksADeletedPodSoonAfterItsGracePeriod"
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
			name: "the agent lets a pod close for twelve hours", file: policy, tags: kernelTag,
			right: "ClosingPeriod: closingPeriod", wrong: "ClosingPeriod: 12 * time.Hour",
			pkg: pkg, test: closingTest, wantOutput: "got a connected pod",
		},
		{
			name: "the agent lets no pod close", file: policy, tags: kernelTag,
			right: "ClosingPeriod: closingPeriod", wrong: "ClosingPeriod: 0",
			pkg: pkg, test: closingTest, wantOutput: "got a blocked pod",
		},
		{
			name: "no write of the agent's table causes a scan", file: policy, tags: kernelTag,
			right: "OnRevocations: pc.onCommitted", wrong: "OnRevocations: nil",
			pkg: pkg, test: "TestAgentScansConnectionsAfterItWritesTheTable", failsByTimeout: true, wantOutput: "the agent scans",
		},
	}
}

// repairScanMutants returns faults that spare the connections that were opened while the table was damaged.
func repairScanMutants() []mutant {
	const pkg, file, test = "./policy/enforce", "policy/enforce/enforcer.go", "TestTableRepairRevokesAllConnections"
	const revokeAll = "revocations.RulesChanged, revocations.OnlyAffected, revocations.AffectedIPs = true, false, nil"
	return []mutant{
		{
			name: "a table repair causes no scan", file: file,
			right: revokeAll, wrong: "",
			pkg: pkg, test: test + "/deleted_table",
		},
		{
			name: "a table repair scans only the pods of a simultaneous change", file: file,
			right: revokeAll, wrong: "revocations.RulesChanged = true",
			pkg: pkg, test: test + "/new_policy_in_the_write_that_repairs",
		},
	}
}
