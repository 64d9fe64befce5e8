package main

// auditModeMutants returns faults that enforce a policy in audit mode, or fail to enforce a policy that should be.
func auditModeMutants() []mutant {
	return []mutant{
		{
			name: "a policy in audit mode is enforced", file: "policy/compile/policy_store.go",
			right: "if p.InAudit(s.auditPolicies.namespaceModes[p.Namespace]) {", wrong: "if p.InAudit(s.auditPolicies.namespaceModes[p.Namespace]) && false {",
			pkg: "./policy/compile", test: "TestAuditedPoliciesStayOutOfRuleset", wantOutput: "enforced policies only",
		},
		{
			name: "an unknown mode is treated as audit mode", file: "policy/audit.go",
			right: "return Enforce, false", wrong: "return Audit, false",
			pkg: "./policy", test: "TestAuditModeRequiresExactAnnotationValue", wantOutput: "audti",
		},
		{
			name: "a namespace's audit mode applies to ClusterNetworkPolicies", file: "policy/audit.go",
			right: "p.Mode == ModeUnset && p.Tier == NetworkPolicy && IsAuditMode(namespace)", wrong: "p.Mode == ModeUnset && IsAuditMode(namespace)",
			pkg: "./policy", test: "TestAuditModeRequiresExactAnnotationValue",
		},
		{
			name: "a policy's expiry is not compiled into the rules", file: "policy/compile/schedule.go",
			right: "if len(s.schedule.windows) == 0 {\n\t\treturn nil\n\t}\n\tvar all []time.Time", wrong: "if true {\n\t\treturn nil\n\t}\n\tvar all []time.Time",
			pkg: "./policy/enforce", test: "TestScheduledPolicyExpiresWithoutAPIServer", wantOutput: "connections pass: false",
		},
		{
			name: "a malformed timestamp makes a policy expire", file: "policy/kube/enforcement_window.go",
			right: "if !valid {", wrong: "if !valid && false {",
			pkg: "./policy/kube", test: "TestTranslateParsesEnforcementWindow", wantOutput: "not a time",
		},
		{
			name: "a deferred namespace update restores the older policy mode", file: "policy/enforce/label_barrier.go",
			right: "n = b.waitingNamespace(n, *newer.namespace)", wrong: "_ = newer",
			pkg: "./policy/enforce", test: "TestAuditModeIsDeferredButEnforceModeIsNot", wantOutput: "while the query was in flight",
		},
		{
			name: "the agent ignores policy.tenantAudit", file: "agent/tenant_audit.go",
			right: "c.Put = &enforced", wrong: "_ = enforced",
			pkg: "./agent", test: "TestAgentEnforcesAuditedPolicyWithoutTenantAudit",
		},
	}
}
