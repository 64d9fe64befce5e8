package agentapi

import (
	"net/netip"
	"time"
)

// Problems of the node firewall.
const (
	// CodeNodeFirewallInvalid means that a NodeFirewall has an invalid field.
	CodeNodeFirewallInvalid Code = "NodeFirewallInvalid"
	// CodeNodeFirewallUnused means that a NodeFirewall selects no node.
	CodeNodeFirewallUnused Code = "NodeFirewallUnused"
	// CodeNodeFirewallNotEnforced means that a node lacks the current rules of the NodeFirewalls that select it.
	CodeNodeFirewallNotEnforced Code = "NodeFirewallNotEnforced"
	// CodeNodeFirewallsUnreadable means that the agent's RBAC role does not let it list NodeFirewalls.
	CodeNodeFirewallsUnreadable Code = "NodeFirewallsUnreadable"
	// CodeManagementUnconfirmed means that a restriction of the management ports has not been confirmed.
	CodeManagementUnconfirmed Code = "ManagementUnconfirmed"
	// CodeManagementReopened means that a node has lifted a restriction of its management ports.
	CodeManagementReopened Code = "ManagementReopened"
	// CodeNodeAddressUnproved means that the firewall denies an address which another node reports but has not proved.
	CodeNodeAddressUnproved Code = "NodeAddressUnproved"
)

// ManagementState tells whether a node restricts its management ports.
type ManagementState string

// The states of the management ports.
const (
	ManagementOpen       ManagementState = "open"     // no confirmed restriction applies
	ManagementPending    ManagementState = "pending"  // open until the agent has checked that it reaches the API server
	ManagementReopened   ManagementState = "reopened" // some or all are open, to prevent a lock-out
	ManagementRestricted ManagementState = "restricted"
)

// NodeFirewall is the state of the firewall on the reporting node.
type NodeFirewall struct {
	// Version identifies the objects that the kernel's rules come from. It is empty if they are unknown.
	Version string `json:"version,omitempty"`
	// EnforcedNames and AuditedNames name the objects that select the node, except expired ones.
	EnforcedNames   []string        `json:"enforced,omitempty"`
	AuditedNames    []string        `json:"audited,omitempty"`
	Management      ManagementState `json:"management,omitempty"`
	ManagementPorts []uint16        `json:"managementPorts,omitempty"`
	// PublicManagementPorts are the management ports that every address of an IP family may reach.
	PublicManagementPorts []uint16 `json:"publicManagementPorts,omitempty"`
	// Dropped counts the denied packets, and WouldDrop the packets that the audited objects would deny. The key is what
	// a packet was addressed to: connection, served or unserved.
	Dropped   map[string]uint64 `json:"dropped,omitempty"`
	WouldDrop map[string]uint64 `json:"wouldDrop,omitempty"`
}

// ExposurePath serves the node's HostExposure.
const ExposurePath = "/v1/exposure"

// HostExposure describes what hosts outside the cluster can connect to in a node's own network namespace.
type HostExposure struct {
	// Listeners omits the sockets on loopback, link-local and mesh addresses, and those of Kith and of DHCP clients.
	Listeners []Listener `json:"listeners"`
	// ManagementPorts includes those that the NodeFirewalls on this node add.
	ManagementPorts []uint16 `json:"managementPorts"`
	// ManagementClients are the clients outside the cluster that have an answered connection to a management port. The
	// list comes from conntrack, so it includes recently closed connections.
	ManagementClients []netip.AddrPort `json:"managementClients,omitempty"`
	// ManagementConnections are the connections of ManagementClients, in the same order.
	ManagementConnections []ManagementConnection `json:"managementConnections,omitempty"`
	// DeniedConnections lists the established TCP sockets whose clients the firewall denies, even if they are idle.
	DeniedConnections []DeniedConnection `json:"cut,omitempty"`
}

// ManagementConnection is a connection to a management port.
type ManagementConnection struct {
	Client netip.AddrPort `json:"client"`
	Port   uint16         `json:"port"`
}

// IdleProbeAfter is the idle time after which a request for ExposurePath makes an admitted client send an ACK.
const IdleProbeAfter = 20 * time.Second

// DeniedConnection is an open connection that the node firewall denies.
type DeniedConnection struct {
	Client netip.AddrPort `json:"client"`
	Dialed netip.AddrPort `json:"dialed"`
	// Management is true if the restriction of the management ports denies it.
	Management bool `json:"management,omitempty"`
	// Idle is the time since the socket received a segment, or 0 if that is unknown.
	Idle time.Duration `json:"idleNanoseconds,omitempty"`
}

// Listener is a listening TCP socket or an unconnected UDP socket.
type Listener struct {
	Protocol string         `json:"protocol"`
	Address  netip.AddrPort `json:"address"`
}
