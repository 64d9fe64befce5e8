// Package nodetask defines the requests and results of the one-time tasks that the CLI runs on nodes: `kith-agent node
// TASK`.
//
// A task reads its Request from the environment, and writes its result to the container's termination message. That
// reaches the CLI through the pod's status, even if the API server cannot reach the kubelet for logs or exec. The CLI
// and the image may be of different versions, so tasks and fields are only ever added.
package nodetask

import (
	"net/netip"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

// Task is the argument of `kith-agent node`.
type Task string

// The tasks that `kith-agent node` accepts.
const (
	// GatherFacts returns one page of Facts.
	GatherFacts Task = "facts"
	// Describe returns an AgentDescription.
	Describe Task = "describe"
	// Respond responds to probes on Request.Ports until it is terminated.
	Respond Task = "respond"
	// ProbePeers returns a Path for each of Request.Peers.
	ProbePeers Task = "probe-peers"
	// Cleanup removes Kith from a node whose agent has stopped.
	Cleanup Task = "cleanup"
	// DetachPrevious removes the previous plugin's pod interfaces, bridge and IP allocations.
	DetachPrevious Task = "detach-previous"
	// RemovePrevious removes the previous plugin's network between nodes and its configuration.
	RemovePrevious Task = "remove-previous"
)

const (
	// RequestVariable is the environment variable that contains the Request as JSON.
	RequestVariable = "KITH_NODE_REQUEST"
	// HostRoot is where a task's container mounts the node's root directory.
	HostRoot = "/host"
)

// Request is the input of a task.
type Request struct {
	// Config is the text of the agent's configuration file.
	Config string `json:"config"`
	// PodCIDRs are the node's pod CIDRs, or for RemovePrevious and GatherFacts those of all nodes.
	PodCIDRs    []netip.Prefix `json:"podCIDRs,omitempty"`
	InternalIPs []netip.Addr   `json:"internalIPs,omitempty"`
	APIServers  []netip.Addr   `json:"apiServers,omitempty"`
	// PeerIPs are the IPs of another node whose pods would connect to this node through the tunnel. APIServerPorts
	// stay outside the tunnel.
	PeerIPs        []netip.Addr `json:"peerIPs,omitempty"`
	APIServerPorts []uint16     `json:"apiServerPorts,omitempty"`
	// HasAgent means that the node has an agent pod, and AgentReady that the pod is ready. InstalledConfig is the text
	// of the configuration in the ConfigMap, whose ports belong to that agent.
	HasAgent        bool   `json:"hasAgent,omitempty"`
	AgentReady      bool   `json:"agentReady,omitempty"`
	InstalledConfig string `json:"installedConfig,omitempty"`
	// RoutesAfter is the last route of the previous page of Facts.
	RoutesAfter Route `json:"routesAfter,omitzero"`
	// Ports is the input of Respond, and Peers that of ProbePeers.
	Ports []Port `json:"ports,omitempty"`
	Peers []Peer `json:"peers,omitempty"`
	// KeepState makes Cleanup keep the node's keys. Other agents remember the node's signing key, and may reject a new
	// one after a reinstallation.
	KeepState bool `json:"keepState,omitempty"`
}

// Result is the output of a task that changes a node.
type Result struct {
	// Notes describe what the task could not remove, and what to do about it.
	Notes []string `json:"notes,omitempty"`
	// VerifiedClean means that Cleanup inspected the node afterwards, and found nothing of Kith.
	VerifiedClean bool `json:"verified,omitempty"`
	// FoundInstallRecord means that Cleanup found the agent's record of the directories that it has used.
	FoundInstallRecord bool `json:"recorded,omitempty"`
}

// AgentDescription is the output of Describe.
type AgentDescription struct {
	// Kinds lists the kinds of the API group kith.network that the image's agent supports.
	Kinds []string `json:"kinds"`
	// Config is the configuration with which an agent last started on the node, or "" if none has recorded it.
	Config string `json:"config,omitempty"`
	// ConfigError explains why a recorded configuration is missing from Config.
	ConfigError string `json:"configError,omitempty"`
}

// Facts is the output of GatherFacts. Each field whose name ends in Error is empty if its check passed.
type Facts struct {
	NftablesError string `json:"nftablesError,omitempty"`
	// OptionalErrors describes missing kernel features that Kith can run without.
	OptionalErrors  []string `json:"optionalErrors,omitempty"`
	KernelWireGuard bool     `json:"kernelWireGuard"`
	WireGuardError  string   `json:"wireGuardError,omitempty"` // why KernelWireGuard is unknown
	TUNError        string   `json:"tunError,omitempty"`
	IPv6            bool     `json:"ipv6"`
	KubeProxy       bool     `json:"kubeProxy"`
	// IPVS is true if the node has the interface that kube-proxy creates in IPVS mode.
	IPVS bool `json:"ipvs,omitempty"`

	// Underlay is the address that the agent would use for tunnels, and MTU is the MTU of its interface.
	Underlay      netip.Addr `json:"underlay,omitzero"`
	UnderlayError string     `json:"underlayError,omitempty"`
	MTU           int        `json:"mtu,omitempty"`
	// TailscaleIPs are the node's IPv4 addresses on Tailscale's interface.
	TailscaleIPs []netip.Addr `json:"tailscaleIPs,omitempty"`
	// Routes lists the routes of the main table, except Kith's routes and default routes. If the request has PodCIDRs,
	// it lists only the routes that overlap them. MoreRoutes means that another page follows.
	Routes     []Route `json:"routes,omitempty"`
	MoreRoutes bool    `json:"moreRoutes,omitempty"`
	// RemoteHosts has some of the IPs in the request's PodCIDRs with which the node has a TCP connection, other than
	// through Kith's interfaces. The value is the time since that host sent a segment, or 0 if that is unknown.
	RemoteHosts map[netip.Addr]time.Duration `json:"remoteHosts,omitempty"`
	BusyPorts   []Port                       `json:"busyPorts,omitempty"`
	// ListeningPorts lists the WireGuard and gossip ports that are free, so that they can be probed.
	ListeningPorts []Port `json:"listening,omitempty"`

	Runtime Runtime `json:"runtime"`
	// CNIConfigs lists the network configuration files of other plugins, in the order in which a runtime considers
	// them.
	CNIConfigs []string `json:"cniConfigs,omitempty"`
	// ShadowingConfigs lists the files in CNIConfigs that a runtime would use instead of Kith's.
	ShadowingConfigs []string `json:"shadowing,omitempty"`
	// KithConfig is true if the node has Kith's conflist.
	KithConfig bool `json:"kithConfig"`
	// KubeRouterChains is true if iptables has the chains of kube-router's network policy controller.
	KubeRouterChains bool   `json:"kubeRouterChains,omitempty"`
	KubeRouterError  string `json:"kubeRouterError,omitempty"`
	// ReversePathConflict4 and ReversePathConflict6 name a rule of another firewall whose reverse path check would
	// break node encryption in that IP family.
	ReversePathConflict4 string `json:"reversePathConflict4,omitempty"`
	ReversePathConflict6 string `json:"reversePathConflict6,omitempty"`
	// PodsToNodesProblems describes what the node's kernel and firewalls would do to the connections of another node's
	// pods, once they use the tunnel. It is empty without Request.PeerIPs.
	PodsToNodesProblems []agentapi.Problem `json:"podsToNodesProblems,omitempty"`
}

// Route is a route of the node.
type Route struct {
	To        netip.Prefix `json:"to"`
	Interface string       `json:"interface,omitempty"`
	// Connected is true if the destination is the subnet of one of the node's addresses.
	Connected bool `json:"connected,omitempty"`
}

// Port is a port that Kith uses.
type Port struct {
	Protocol string `json:"protocol"`
	Number   uint16 `json:"number"`
	// Setting is the configuration key that sets the port.
	Setting string `json:"setting"`
	// Error is why a busy port cannot be bound, unless it is in use, or why a probe failed, unless it timed out.
	Error string `json:"error,omitempty"`
}

// Runtime is the container runtime's CNI configuration.
type Runtime struct {
	// Error explains why the directories are unknown.
	Error   string   `json:"error,omitempty"`
	File    string   `json:"file,omitempty"`
	BinDirs []string `json:"binDirs,omitempty"`
	ConfDir string   `json:"confDir,omitempty"`
}

// Peer is a node to probe.
type Peer struct {
	Node    string     `json:"node"`
	Address netip.Addr `json:"address"`
	Ports   []Port     `json:"ports"`
	// Source, if valid, is the local address to probe from.
	Source netip.Addr `json:"source,omitzero"`
	// MTU is the size of the IP packet that must arrive unfragmented. Zero omits that test.
	MTU int `json:"mtu"`
}

// Path is the result of probing a Peer.
type Path struct {
	Node         string `json:"node"`
	BlockedPorts []Port `json:"blocked,omitempty"`
	// NoRoute means that a probe failed with ENETUNREACH.
	NoRoute bool `json:"noRoute,omitempty"`
	// Tunneled means that nothing was probed, because the installed Kith routes the peer's address into its tunnel.
	Tunneled bool `json:"tunneled,omitempty"`
	// LostMTU is set to Peer.MTU if small packets arrive but packets of that size are lost. Otherwise it is zero.
	LostMTU int `json:"lostMTU,omitempty"`
}
