package problems

import "github.com/kithnet/kith/agentapi"

var objectProblems = []Entry{
	{
		Code: agentapi.CodeAuditIgnored, Severity: agentapi.SeverityWarning,
		Meaning: "A NetworkPolicy or Namespace asks for audit mode or an enforcement period, but [`policy.tenantAudit`](../policy/safeguards.md#keep-tenants-from-switching-enforcement-off) is false.",
		Effect:  "The policies are always enforced.",
		Remedy:  "Remove the annotation. Delete a policy that should not be enforced.",
	},
}
