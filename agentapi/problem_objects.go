package agentapi

// CodeAuditIgnored means that policy.tenantAudit is false, and that a NetworkPolicy or a Namespace asks for audit mode
// or an enforcement period.
const CodeAuditIgnored Code = "AuditIgnored"
