// Package conntrack decides which pods use more than their fair share of the conntrack table. A node and its pods share
// the table, and when it is full none of them can open a connection.
//
// The caller provides the table's usage and capacity, and the pod and node IPs (IPClassifier). LimiterState.NextAction
// says when to scan the table. A scan feeds each entry to an EntryCounter, and EntryCounter.Evaluate says which pods to
// rate-limit and how many of their entries to evict. A second scan feeds each entry to an EvictionSelector, which picks
// the entries to evict.
//
// Invariants:
//   - While usage is below ScanThreshold and no pod is limited, nothing is scanned, limited or evicted.
//   - Only a pod above its share is limited or loses entries, and it keeps its share. The share is the per-pod cap that
//     brings usage down to TargetUsage, and is at least 1/256 of the table.
//   - Connections that this node opened, or that involve no pod, are never attributed, limited or evicted.
//   - A pod's unanswered and closing connections are evicted first, then those that have been idle longest.
//   - Memory use is bounded by the number of pod IPs and by MaxEvictions.
//
// Out of scope: reading and deleting entries (package kernel), and enforcing rate limits (policy/compile).
package conntrack

import (
	"errors"
	"net/netip"
	"time"
)

// ErrUnavailable means that conntrack is not loaded yet, or that the kernel does not expose its table.
var ErrUnavailable = errors.New("the conntrack table is not readable (kernel option CONFIG_NF_CT_NETLINK)")

// EntryKey is an opaque key that identifies a conntrack entry. Only package kernel creates and interprets it.
type EntryKey struct {
	Family     uint8
	Attributes string // raw netlink attributes of the original tuple, zone and entry ID
}

// Connection holds the fields of a conntrack entry that eviction and resets depend on.
type Connection struct {
	ClientIP netip.Addr // before SNAT: the original source
	ServerIP netip.Addr // after DNAT: the reply source
	Class    TimeoutClass
	// SeenReply is true if conntrack has seen packets in both directions.
	SeenReply bool
	// Timeout is the time until the entry expires if no packet arrives.
	Timeout time.Duration
	// Offloaded is true if a flowtable forwards the connection's packets. An offloaded connection was active within the
	// flowtable's timeout, and its Timeout is meaningless.
	Offloaded bool
	// RedirectedFrom is the original destination if DNAT changed it.
	RedirectedFrom netip.AddrPort
	// TranslatedSource is the client's IP after SNAT: the reply destination IP.
	TranslatedSource netip.Addr
	// Client and Dialed are the two ends as the client sees them.
	Client, Dialed netip.AddrPort
	// Server and TranslatedClient are the two ends as the server sees them.
	Server, TranslatedClient netip.AddrPort
	// ClientClosedFirst and ServerClosedFirst tell which end of a TCP connection sent the first FIN.
	ClientClosedFirst, ServerClosedFirst bool
	// Unacknowledged is true if either end has sent TCP data or a FIN that the other end has not acknowledged.
	Unacknowledged bool
}

// TimeoutClass identifies a group of connections that have the same conntrack timeout.
type TimeoutClass struct {
	Protocol uint8
	// State is the kernel's TCP conntrack state (enum tcp_conntrack), or 0 for other protocols.
	State     uint8
	SeenReply bool
}

// The TCP protocol number, and the range of conntrack states in which a TCP connection is closing.
const (
	protocolTCP       = 6
	firstClosingState = 4 // FIN_WAIT, followed by CLOSE_WAIT, LAST_ACK, TIME_WAIT and CLOSE
	lastClosingState  = 8
)

// isExpendable reports whether the connection is closing or unanswered, so that evicting it does little harm.
func (c Connection) isExpendable() bool {
	closing := c.Class.Protocol == protocolTCP && firstClosingState <= c.Class.State && c.Class.State <= lastClosingState
	return !c.SeenReply || closing
}

// Side is a pod's role in a connection: client or server.
type Side uint8

// The sides of a connection.
const (
	ClientSide Side = iota
	ServerSide
)

// Owner is what conntrack entries are charged to: a pod IP and the pod's role. A connection is charged to
// the client if the client is a pod, and otherwise to the server pod.
type Owner struct {
	Address netip.Addr
	Side    Side
}

// IPClassifier classifies IPs as pod IPs, node IPs or neither.
type IPClassifier struct {
	podCIDRs    map[netip.Prefix]struct{}
	prefixLens4 []int // distinct prefix lengths of the IPv4 pod CIDRs
	prefixLens6 []int
	nodeIPs     map[netip.Addr]struct{} // IPs of all nodes, which are never pod IPs even if they are in a pod CIDR
	localIPs    map[netip.Addr]struct{} // IPs of this node
}

// NewIPClassifier returns a classifier for the cluster's pod CIDRs, the IPs of all nodes (including mesh IPs), and this
// node's IPs.
func NewIPClassifier(pods []netip.Prefix, nodes, local []netip.Addr) IPClassifier {
	a := IPClassifier{podCIDRs: map[netip.Prefix]struct{}{}, nodeIPs: addressSet(nodes), localIPs: addressSet(local)}
	lengths := map[[2]int]struct{}{}
	for _, p := range pods {
		a.podCIDRs[p.Masked()] = struct{}{}
		lengths[[2]int{p.Addr().BitLen(), p.Bits()}] = struct{}{}
	}
	for l := range lengths {
		if l[0] == 32 {
			a.prefixLens4 = append(a.prefixLens4, l[1])
			continue
		}
		a.prefixLens6 = append(a.prefixLens6, l[1])
	}
	return a
}

func addressSet(all []netip.Addr) map[netip.Addr]struct{} {
	out := make(map[netip.Addr]struct{}, len(all))
	for _, a := range all {
		out[a] = struct{}{}
	}
	return out
}

// isPod reports whether addr is in a pod CIDR and is not a node IP.
func (a IPClassifier) isPod(addr netip.Addr) bool {
	if _, node := a.nodeIPs[addr]; node {
		return false
	}
	lengths := a.prefixLens4
	if addr.Is6() {
		lengths = a.prefixLens6
	}
	for _, bits := range lengths {
		p, err := addr.Prefix(bits)
		if _, pod := a.podCIDRs[p]; pod && err == nil {
			return true
		}
	}
	return false
}

// ownerOf returns the owner of c. It returns false if this node opened the connection or if no pod is involved.
func (a IPClassifier) ownerOf(c Connection) (Owner, bool) {
	if _, own := a.localIPs[c.ClientIP]; own || c.ClientIP.IsLoopback() {
		return Owner{}, false
	}
	if a.isPod(c.ClientIP) {
		return Owner{c.ClientIP, ClientSide}, true
	}
	if a.isPod(c.ServerIP) {
		return Owner{c.ServerIP, ServerSide}, true
	}
	return Owner{}, false
}
