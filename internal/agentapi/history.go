package agentapi

// History describes an agent's work on the traffic history since it started.
type History struct {
	// Entries counts the distinct connections that the agent holds in memory.
	Entries int `json:"entries"`
	// Coordinator is true for the agent that verifies the histories of all namespaces.
	Coordinator bool `json:"coordinator,omitempty"`
	// Reads and Writes count API requests. Conflicts counts the writes that failed because another agent wrote first.
	// Errors counts all other failures.
	Reads     uint64 `json:"reads"`
	Writes    uint64 `json:"writes"`
	Conflicts uint64 `json:"conflicts"`
	Errors    uint64 `json:"errors"`
	// Gaps counts the gaps that the agent has started or extended for its own node.
	Gaps uint64 `json:"gaps"`
}
