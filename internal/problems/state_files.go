package problems

import "github.com/kithnet/kith/agentapi"

var stateFileProblems = []Entry{
	{
		Code: agentapi.CodeStateDamaged, Severity: agentapi.SeverityWarning,
		Meaning: "The agent replaced a [damaged state file](state-files.md) within the last day.",
		Effect:  "Anything that the agent could not rebuild is reported as a separate error.",
		Remedy:  "Check the node's disk, and then delete the damaged file, which may contain keys.",
	},
}
