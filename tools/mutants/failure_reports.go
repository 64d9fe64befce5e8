package main

// stoppedEnforcerMutants returns faults that keep the agent from exiting after its enforcer has failed.
func stoppedEnforcerMutants() []mutant {
	const pkg, test = "./policy/enforce", "TestCallsEndWhenEnforcerFails"
	return []mutant{
		{
			name: "an update waits for room in a stopped enforcer's queue", file: "policy/enforce/enforcer.go",
			right: "case <-u.canceled:\n\tcase <-e.stopped:", wrong: "case <-u.canceled:",
			pkg: pkg, test: test,
		},
		{
			name: "a stopped enforcer confirms a write", file: "policy/enforce/enforcer.go",
			right: "return e.stopErr", wrong: "return nil",
			pkg: pkg, test: test,
		},
	}
}

// falseReportMutants returns faults that report a missing pod CIDR or a key rotation where there is none.
func falseReportMutants() []mutant {
	return []mutant{
		{
			name: "an agent reports a refused pod CIDR as missing", file: "overlay/compute.go",
			right: " && len(self.RequestedPodCIDRs) == 0", wrong: "",
			pkg: "./overlay", test: "TestComputeReportsIncompleteOrConflictingNodes",
		},
		{
			name: "renumbered keys count as new", file: "overlay/wireguard/key.go",
			right: "return rotated\n", wrong: "return rotated.Add(time.Since(rotated))\n",
			pkg: "./overlay/engine", test: "TestRenumberingDoesNotShowAsRotation",
		},
		{
			name: "a crash leaves renumbered keys without a rotation request", file: "overlay/engine/rotation_request.go",
			right: "l.saveRotationRequest(requested)", wrong: "error(nil)",
			pkg: "./overlay/engine", test: "TestRotationFollowsCrashAfterRenumbering",
		},
	}
}
