package problems

import "github.com/kithnet/kith/internal/agentapi"

// CodeEgressGatewayNotEnforced is reported by the CLI for a node that lacks an EgressGateway which other nodes have.
const CodeEgressGatewayNotEnforced agentapi.Code = "EgressGatewayNotEnforced"

// CodeEgressGatewayUnused is reported by the CLI for an EgressGateway that selects no pod on any node.
const CodeEgressGatewayUnused agentapi.Code = "EgressGatewayUnused"

var egressProblems = []Entry{
	{
		Code: CodeEgressGatewayUnused, Severity: agentapi.SeverityWarning,
		Meaning: "An EgressGateway selects no running pod.",
		Effect:  "Any pod that it was meant to select leaves from its node's IP.",
		Remedy:  "If its pods are running, correct spec.subject or their labels.",
	},
	{
		Code: agentapi.CodeEgressGatewayRejected, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost,
		ProtectionOnly: true, Scope: ClusterScope,
		Meaning: "An [EgressGateway](../policy/egress-gateway.md) is invalid, or conflicts with one that takes precedence. `TrafficLost` applies on a node with an affected pod.",
		Effect:  "The selected pods' traffic to its destinations is dropped. A conflict drops only the traffic to the overlap.",
		Remedy:  "Correct or delete the object.",
	},
	{
		Code: agentapi.CodeEgressGatewayUnavailable, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost, UnknownIf: agentapi.CauseUnconfirmed,
		Meaning: "No listed node responds, has one of the object's addresses and can deliver its traffic. `TrafficLost` applies on a node with a selected pod. A standby gateway also warns if it lacks its address or its probes fail.",
		Effect:  "The selected pods' traffic to its destinations is dropped, in the IP families without a working gateway.",
		Remedy:  "Check that a node of spec.nodes is up, and that \"ip address\" on it shows an IP of spec.addresses in each IP family. Kith assigns no address. If its probes fail, check its uplink.",
	},
	{
		Code: CodeEgressGatewayNotEnforced, Severity: agentapi.SeverityError,
		Meaning: "A node lacks an EgressGateway that other nodes have.",
		Effect:  "Selected pods on this node may send from its own IP.",
		Remedy:  "Unless the object was just created or deleted, upgrade the node's agent, and check that it reaches the API server.",
	},
	{
		Code: agentapi.CodeEgressGatewaysUnreadable, Severity: agentapi.SeverityError, ProtectionOnly: true, Scope: ClusterScope,
		Meaning: "The agent may not list EgressGateways.",
		Effect:  "The node keeps the objects that it last saw, and ignores changes.",
		Remedy:  "Apply the manifest or chart of this version, whose ClusterRole allows it.",
	},
	{
		Code: agentapi.CodeEgressGatewayNodeUnknown, Severity: agentapi.SeverityWarning, Scope: ClusterScope,
		Meaning: "An EgressGateway lists a Node that does not exist.",
		Effect:  "There is one gateway fewer to fail over to.",
		Remedy:  "Correct or remove the name in spec.nodes.",
	},
	{
		Code: agentapi.CodeEgressGatewayBypassed, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseFailsOpen, ProtectionOnly: true,
		Meaning: "A pod that an EgressGateway selects has a [secondary interface](../concepts/networking.md#secondary-interfaces). `FailsOpen` means that the pod routes a whole destination through that interface, and not only a subnet of one.",
		Effect:  "What the pod routes through that interface leaves without the object's source IP.",
		Remedy:  "Check with kith why that the pod routes the object's destinations through its first interface, or stop selecting the pod.",
	},
	{
		Code: agentapi.CodeEgressGatewayMisrouted, Severity: agentapi.SeverityWarning, ErrorIf: agentapi.CauseTrafficLost,
		Meaning: "A gateway has no route to a destination, or routes it through another interface than the one that has the object's address. `TrafficLost` applies without a route, or if a routing rule for that address selects another route.",
		Effect:  "With such a rule, the gateway drops these packets. Otherwise, a VPN or a cloud's source check may drop them.",
		Remedy: "List an address of the interface that the route uses, or route the destinations through the other interface without a rule on the source IP. " +
			"The gateway's other pods use the first address of an interface, so list a second one.",
	},
	{
		Code: agentapi.CodeEgressGatewayOrderedByAge, Severity: agentapi.SeverityWarning,
		Meaning: "Two EgressGateways with the same priority and different addresses select a pod for the same destination.",
		Effect:  "The older one applies. The pod's source IP may change when the objects are recreated, as in a rebuilt cluster.",
		Remedy:  "Give the object that should apply a lower spec.priority.",
	},
	{
		Code: agentapi.CodeEgressDestinationIgnored, Severity: agentapi.SeverityWarning, Scope: ClusterScope,
		Meaning: "A destination contains only [addresses that never use a gateway](egress-gateway.md#what-is-routed).",
		Effect:  "Pods reach it directly, without the object's source IP.",
		Remedy:  "Remove it from spec.destinations.",
	},
}
