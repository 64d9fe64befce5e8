package agentapi

// CodeStateDamaged means that the agent has replaced a damaged state file.
const CodeStateDamaged Code = "StateDamaged"
