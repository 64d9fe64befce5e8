package problems

import "github.com/kithnet/kith/agentapi"

// CodeNodeBehind is the code of the problem that the CLI finds by comparing a node with the API server. An agent
// also reports it for an outdated configuration.
const CodeNodeBehind agentapi.Code = "NodeBehind"

var inputProblems = []Entry{
	{
		Code: CodeNodeBehind, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "A node has not applied [what the API server holds](status.md#comparison-with-the-api-server). The severity is unknown if the CLI failed to read those objects, and a warning for a setting that is being rolled out.",
		Effect:  "The node enforces outdated rules.",
		Remedy:  "The agent lists the objects again by itself. If this lasts, read its log, and check the load of the node and of the API server.",
	},
	{
		Code: agentapi.CodeInputStale, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "The agent cannot [confirm that its objects are current](../concepts/networking.md#following-the-api-server). It is a warning if lists still work, or if no rule is compiled from those objects.",
		Effect:  "The node keeps its last rules and ignores changes.",
		Remedy:  "Check the API server, and any proxy between it and the node. The node needs a route to the Service CIDR, such as a default route. If a request is forbidden, apply Kith's manifest or chart again. If it is unauthorized, delete the agent's pod to get a new token.",
	},
	{
		Code: agentapi.CodeCRDMissing, Severity: agentapi.SeverityError, SeverityVaries: true,
		Meaning: "The CRD of ClusterNetworkPolicies, EgressGateways or NodeFirewalls is missing, or serves no supported version. It is a warning for the optional ClusterNetworkPolicy CRD if the agent has never seen it.",
		Effect:  "No object of this kind can be applied. Deleting a CRD also deletes its objects, and their protection.",
		Remedy:  "Run kith install, or apply Kith's manifest or chart again. Then apply your objects of this kind again.",
	},
}
