package main

// safeguardMutants returns faults that let one mistake of an administrator or a tenant remove protection.
func safeguardMutants() []mutant {
	return []mutant{
		{
			name: "a missing CRD is not reported", file: "agent/api_inputs.go",
			right: "all = append(all, missingCRDProblem(s))", wrong: "",
			pkg: "./agent", test: "TestInputProblemsDependOnWhatIsLost", wantOutput: "CRDMissing",
		},
		{
			name: "a label without a value is accepted", file: "cli/manifest/omitted_values.go",
			right: `labels = append(labels, path+"."+key)`, wrong: "",
			pkg: "./cli/manifest", test: "TestOmittedValuesAreRefused", wantOutput: "matchLabels.app",
		},
		{
			name: "explicit permits an empty selector", file: "cli/manifest/omitted_values.go",
			right: "e.explicit && !slices", wrong: "false && !slices",
			pkg: "./cli/manifest", test: "TestOmittedValuesAreRefused", wantOutput: "matches all nodes",
		},
		{
			name: "explicit permits a rule without from", file: "cli/manifest/omitted_values.go",
			right: "rule.From == nil && e.explicit", wrong: "false",
			pkg: "./cli/manifest", test: "TestOmittedValuesAreRefused", wantOutput: "omits from",
		},
		{
			name: "an emptied from does not count as widening", file: "agent/widening/widening.go",
			right: "r.From != nil }, samePorts); found", wrong: "r.From != nil }, samePorts); found && false",
			pkg: "./agent", test: "TestWidenedObjectGetsOneEvent",
		},
		{
			name: "a widened object gets no Event", file: "agent/widening.go",
			right: "l.nodeFirewalls, l.gateways = firewalls, gateways", wrong: "",
			pkg: "./agent", test: "TestWidenedObjectGetsOneEvent",
		},
		{
			name: "the agent ignores policy.tenantAudit", file: "agent/tenant_audit.go",
			right: "c.Put = &enforced", wrong: "_ = enforced",
			pkg: "./agent", test: "TestAgentEnforcesAuditedPolicyWithoutTenantAudit",
		},
		{
			name: "a new installation drops protective settings", file: "agent/installrecord/config.go",
			right: "installation != r.Installation", wrong: "false",
			pkg: "./agent/installrecord", test: "TestNewInstallationMustWriteOutProtectedKeys",
		},
		{
			name: "kith install ignores the nodes' recorded configuration", file: "cli/install/recorded_config.go",
			right: "return d.Config, nil", wrong: `return "", nil`,
			pkg: "./cli/install", test: "TestLostConfigurationIsReadFromTheNodes",
		},
		{
			name: "a rollback ignores the kinds in use", file: "cli/install/supported_kinds.go",
			right: "err != nil || len(inUse) == 0", wrong: "true",
			pkg: "./cli/install", test: "TestImageThatLacksAKindInUseIsRefused",
		},
	}
}
