// Package admission tests what the shipped admission policies allow an agent to do, using Kubernetes' own CEL
// evaluator. It contains only tests.
//
// TestAgentTokenHasLeastPrivilege in package e2e covers RBAC, and that the API server enforces these policies.
package admission
