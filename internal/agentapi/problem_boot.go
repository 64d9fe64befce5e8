package agentapi

// The problem codes of boot protection.
const (
	// CodeBootUnitInactive means that the node had saved rules, but they did not protect its last boot.
	CodeBootUnitInactive Code = "BootUnitInactive"
	// CodeBootRulesOutdated means that the agent cannot update the rules for the node's next boot.
	CodeBootRulesOutdated Code = "BootRulesOutdated"
)

// BootCoverage says whether saved rules protected a node between its boot and its agent's start. It is empty if
// bootProtection is off.
type BootCoverage string

// The values of BootCoverage.
const (
	// BootCovered means that the agent found the saved rules in the kernel.
	BootCovered BootCoverage = "Covered"
	// BootGuardExpired is like BootCovered, but the saved rules expired before the mesh or kube-proxy was up.
	BootGuardExpired BootCoverage = "GuardExpired"
	// BootNotCovered means that the node was open until its agent started.
	BootNotCovered BootCoverage = "NotCovered"
)
