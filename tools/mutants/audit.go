package main

// auditModeMutants returns faults that enforce a policy in audit mode, or fail to enforce a policy that should be.
func auditModeMutants() []mutant {
	return []mutant{
		{
			name: "a policy in audit mode isolates", file: "policy/compile/compiler.go",
			right: "if p.InAudit(c.audits.namespaceModes[p.Namespace]) {", wrong: "if p.InAudit(c.audits.namespaceModes[p.Namespace]) && false {",
			pkg: "./policy/compile", test: "TestAuditedPoliciesAreNotWritten", says: "of them audited",
		},
		{
			name: "a mode that nobody knows opens", file: "policy/audit.go",
			right: "return Enforce, false", wrong: "return Audit, false",
			pkg: "./policy", test: "TestInAuditRequiresExactAnnotation", says: "audti",
		},
		{
			name: "a namespace's owner switches off the cluster's policies", file: "policy/audit.go",
			right: "p.Mode == Unsaid && p.Tier == NetworkPolicy && Audits(namespace)", wrong: "p.Mode == Unsaid && Audits(namespace)",
			pkg: "./policy", test: "TestInAuditRequiresExactAnnotation",
		},
		{
			name: "a policy lapses only where an agent knows of it", file: "policy/compile/schedule.go",
			right: "if len(c.schedule.windows) == 0 {\n\t\treturn nil\n\t}\n\tvar all []time.Time", wrong: "if true {\n\t\treturn nil\n\t}\n\tvar all []time.Time",
			pkg: "./policy/enforce", test: "TestScheduledPolicyExpiresWithoutAPIServer", says: "connections pass: false",
		},
		{
			name: "a time that nobody can read ends a policy", file: "policy/kube/enforcement_window.go",
			right: "if !valid {", wrong: "if !valid && false {",
			pkg: "./policy/kube", test: "TestTranslateParsesEnforcementWindow", says: "not a time",
		},
		{
			name: "a namespace's older mode comes back", file: "policy/enforce/label_barrier.go",
			right: "waits && !policy.Audits(newer.namespace.Mode)", wrong: "waits && newer.namespace == nil",
			pkg: "./policy/enforce", test: "TestAuditModeIsDeferredButEnforceModeIsNot", says: "while the query was in flight",
		},
	}
}
