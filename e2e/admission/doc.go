// Package admission has Kubernetes' own evaluation judge what the shipped admission policies let an agent do. It has no
// other content.
//
// Out of scope: that the API server asks these policies, and RBAC (TestAgentTokenHasLeastPrivilege of package e2e).
package admission
