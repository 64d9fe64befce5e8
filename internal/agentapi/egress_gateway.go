package agentapi

import "net/netip"

// Problems of egress gateways.
const (
	// CodeEgressGatewayRejected means that an EgressGateway is invalid, or conflicts with one that takes precedence.
	CodeEgressGatewayRejected Code = "EgressGatewayRejected"
	// CodeEgressGatewayUnavailable means that the node reaches no gateway that has one of an object's addresses. A
	// standby gateway that lacks its address also reports it, as a warning.
	CodeEgressGatewayUnavailable Code = "EgressGatewayUnavailable"
	// CodeEgressGatewaysUnreadable means that the agent's RBAC role does not let it list EgressGateways.
	CodeEgressGatewaysUnreadable Code = "EgressGatewaysUnreadable"
	// CodeEgressGatewayNodeUnknown means that some, but not all, of the Nodes that an EgressGateway lists do not exist.
	CodeEgressGatewayNodeUnknown Code = "EgressGatewayNodeUnknown"
	// CodeEgressGatewayBypassed means that a pod which an EgressGateway selects has a secondary interface.
	CodeEgressGatewayBypassed Code = "EgressGatewayBypassed"
	// CodeEgressGatewayMisrouted means that a gateway routes a destination through an interface that lacks the source
	// IP.
	CodeEgressGatewayMisrouted Code = "EgressGatewayMisrouted"
	// CodeEgressGatewayOrderedByAge means that only their age decides which of two EgressGateways applies to a pod.
	CodeEgressGatewayOrderedByAge Code = "EgressGatewayOrderedByAge"
	// CodeEgressDestinationIgnored means that a destination of an EgressGateway is never routed to a gateway.
	CodeEgressDestinationIgnored Code = "EgressDestinationIgnored"
)

// EgressGateway is the state of one EgressGateway object on the reporting node.
type EgressGateway struct {
	Name     string `json:"name"`
	Accepted bool   `json:"accepted"`
	// Available is true if the selected gateway responds, and has an address in each IP family that needs one.
	Available bool `json:"available"`
	// Node is the selected gateway, and Sources are the IPs from which it sends.
	Node    string       `json:"node,omitempty"`
	Sources []netip.Addr `json:"sources,omitempty"`
	// Pods counts the local pods that the object selects.
	Pods int `json:"pods"`
	// Switches counts the changes of Node since the agent started.
	Switches uint64 `json:"switches,omitempty"`
}

// EgressPath describes how a connection that an EgressGateway selects leaves the cluster.
type EgressPath struct {
	Name string `json:"name"`           // of the object
	Node string `json:"node,omitempty"` // the gateway
	// Source is the IP that the destination sees. If there is none, Failure says why the connection is dropped.
	Source  netip.Addr `json:"source,omitzero"`
	Failure string     `json:"failure,omitempty"`
	// Warning says why the connection may not arrive although it has a Source.
	Warning string `json:"warning,omitempty"`
}
