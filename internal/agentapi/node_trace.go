package agentapi

import (
	"fmt"
	"net/netip"
	"net/url"
	"strconv"
)

// NodeTracePath serves the NodeTrace of the Flow that is encoded in the URL query.
const NodeTracePath = "/v1/passage"

// Flow is a hypothetical connection. Destination and Port are those of the backend, after Service DNAT.
type Flow struct {
	Source      netip.Addr `json:"source"`
	Destination netip.Addr `json:"destination"`
	// Protocol is the IP protocol number.
	Protocol uint8 `json:"protocol"`
	// Port is the destination port, or zero for protocols without ports.
	Port uint16 `json:"port"`
	// Via is the Service address, NodePort or hostPort that this node is expected to translate to Destination and Port,
	// if any.
	Via netip.AddrPort `json:"via,omitzero"`
	// ViaSourceNodePort is true if Source is another node that connected to its own NodePort.
	ViaSourceNodePort bool `json:"viaSourceNodePort,omitempty"`
	// Untracked is true if the node has the destination's IP and exempts the flow from conntrack.
	Untracked bool `json:"untracked,omitempty"`
}

// Dialed returns the destination before the node applies DNAT.
func (f Flow) Dialed() netip.AddrPort {
	if f.Via.IsValid() {
		return f.Via
	}
	return netip.AddrPortFrom(f.Destination, f.Port)
}

// Query encodes the flow as a URL query for ParseFlow.
func (f Flow) Query() url.Values {
	q := url.Values{
		"source": {f.Source.String()}, "destination": {f.Destination.String()},
		"protocol": {strconv.Itoa(int(f.Protocol))}, "port": {strconv.Itoa(int(f.Port))},
	}
	if f.Via.IsValid() {
		q.Set("via", f.Via.String())
	}
	if f.ViaSourceNodePort {
		q.Set("viaSourceNodePort", "true")
	}
	if f.Untracked {
		q.Set("untracked", "true")
	}
	return q
}

// ParseFlow decodes a URL query produced by Flow.Query.
func ParseFlow(q url.Values) (f Flow, err error) {
	if f.Source, err = netip.ParseAddr(q.Get("source")); err != nil {
		return Flow{}, fmt.Errorf("source: %w", err)
	}
	if f.Destination, err = netip.ParseAddr(q.Get("destination")); err != nil {
		return Flow{}, fmt.Errorf("destination: %w", err)
	}
	protocol, err := strconv.ParseUint(q.Get("protocol"), 10, 8)
	if err != nil {
		return Flow{}, fmt.Errorf("protocol: %w", err)
	}
	port, err := strconv.ParseUint(q.Get("port"), 10, 16)
	if err != nil {
		return Flow{}, fmt.Errorf("port: %w", err)
	}
	if err := f.Via.UnmarshalText([]byte(q.Get("via"))); err != nil {
		return Flow{}, fmt.Errorf("via: %w", err)
	}
	f.Protocol, f.Port = uint8(protocol), uint16(port)
	f.ViaSourceNodePort = q.Get("viaSourceNodePort") == "true"
	f.Untracked = q.Get("untracked") == "true"
	return f, nil
}

// NodeTrace is one node's trace of a Flow: what the node would do with the connection if it were opened now.
type NodeTrace struct {
	// Accepted reports whether the node's nftables rules accept both the first packet and its reply.
	Accepted bool `json:"passes"`
	// DroppedBy names the hook, chain and rule that drop the flow if Accepted is false.
	DroppedBy string `json:"droppedBy,omitempty"`
	// GuardCause is set if Kith drops the flow whatever the policies say. It has the values of the label "cause" of
	// kith_guard_dropped_packets_total.
	GuardCause string `json:"guardCause,omitempty"`
	// Source is the source address as this node sees it. For traffic that another node originates, it is that node's
	// address inside the WireGuard mesh, unless node encryption preserves its node IP.
	Source netip.Addr `json:"source,omitzero"`
	// Obstacles lists other causes of dropped connections on this node: other firewalls, and a full conntrack table.
	Obstacles []string `json:"obstacles,omitempty"`
	// Listening reports whether a socket listens on the port in the destination pod, or in the host network if the node
	// is the destination. It is nil if the destination is on another node, or if this cannot be determined.
	Listening *bool `json:"listening,omitempty"`
	// ListensOn is set only if Listening is false. It has up to four other local addresses on which sockets listen with
	// the flow's protocol and port, such as 0.0.0.0 or 127.0.0.1. The address :: is that of an IPv6-only socket.
	ListensOn []netip.Addr `json:"listensOn,omitempty"`
	// IsLinkLocalOfNode is true if the destination is a link-local IP that the node itself has, such as a DNS cache's.
	IsLinkLocalOfNode bool `json:"isLinkLocalOfNode,omitempty"`
	// HasDialedIP is true if the flow's destination before DNAT is on one of the node's interfaces, even one that is
	// down.
	HasDialedIP bool `json:"hasDialedIP,omitempty"`
	// Checks are the results of the agent's checks of routes, NAT, firewalls and interfaces for this flow, in path
	// order. Unlike Obstacles, they are specific to this flow.
	Checks []Check `json:"checks,omitempty"`
	// SourcePod and DestinationPod are the pods (NAMESPACE/NAME) that are attached to this node with the flow's
	// addresses.
	SourcePod      string `json:"sourcePod,omitempty"`
	DestinationPod string `json:"destinationPod,omitempty"`
	// Encrypted reports whether the kernel routes the flow into the tunnel. It is absent unless the destination is on
	// another node.
	Encrypted *bool `json:"encrypted,omitempty"`
	// SentFrom is the source IP with which the flow leaves this node for another node, outside the tunnel. The kernel
	// may choose an IP that the Node does not list.
	SentFrom netip.Addr `json:"sentFrom,omitzero"`
	// EgressGateway is set by the source pod's node and by the gateway, if an EgressGateway selects the flow.
	EgressGateway *EgressPath `json:"egressGateway,omitempty"`
}

// Check is one finding about a flow's path through a node.
type Check struct {
	Kind   CheckKind   `json:"kind"`
	Result CheckResult `json:"result"`
	Cause  Cause       `json:"cause,omitempty"`
	Detail string      `json:"detail"`
	// Proxy is true if the result is CheckDiverted because a rule redirects the flow to a local proxy.
	Proxy bool `json:"proxy,omitempty"`
}

// CheckKind is the part of the node that a Check is about.
type CheckKind string

// The kinds of checks. CheckSource and CheckDestination cover a pod's interface and network namespace.
const (
	CheckSource      CheckKind = "source"
	CheckNAT         CheckKind = "nat"
	CheckRoute       CheckKind = "route"
	CheckFirewall    CheckKind = "firewall"
	CheckConntrack   CheckKind = "conntrack"
	CheckTunnel      CheckKind = "tunnel"
	CheckGateway     CheckKind = "gateway"
	CheckDestination CheckKind = "destination"
	// CheckNodeFirewall is present only for a client outside the cluster, on a node that a NodeFirewall selects.
	CheckNodeFirewall CheckKind = "node-firewall"
)

// CheckResult is the outcome of a Check.
type CheckResult string

// The results of a check. CheckDiverted means that something, such as a proxy, takes the flow off the expected path, so
// the other checks may not apply to it.
const (
	CheckPassed   CheckResult = "passed"
	CheckFailed   CheckResult = "failed"
	CheckUnknown  CheckResult = "unknown"
	CheckDiverted CheckResult = "diverted"
)
