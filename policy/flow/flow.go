// Package flow defines flow records: the connections that a node observed, with the policy that allowed or denied each.
//
// A connection has one Record for each direction that is evaluated: egress on the source's node and ingress on the
// destination's. A Ring stores the newest records, and a Query filters them. The JSON form of a Record is stable:
// fields may be added, but are never renamed or redefined (see docs/reference/flows.md).
//
// Invariants:
//   - A Ring never exceeds its memory limit.
//   - Repeats of a record within MergeWindow are merged into one with a count.
//   - A reader that falls behind is told how many records it missed.
//
// Out of scope: capturing flows (policy/flow/capture, policy/flow/observe) and streaming them (policy/flow/stream).
package flow

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Direction is the direction in which a flow was evaluated: egress at the source or ingress at the destination.
type Direction string

// The directions of a flow record.
const (
	Egress  Direction = "egress"
	Ingress Direction = "ingress"
)

// Verdict is whether a flow was allowed or denied in one direction.
type Verdict string

// The verdicts of a flow record.
const (
	Allowed Verdict = "allowed"
	Denied  Verdict = "denied"
	// Reset marks a TCP reset that the node sent: to the client if Direction is Egress, otherwise to the server. The
	// record has the addresses that this end sees. It occurs only in response to [Query.Resets].
	Reset Verdict = "reset"
)

// FirstProbePort is the lowest of the source ports that `kith why` prefers. Linux's default range of ephemeral ports
// ends at 60999, but pods may widen it and masquerading ignores it, so a port does not identify a probe.
const FirstProbePort = 65024

// Record describes a new connection or a denied packet, as evaluated in one direction. One Record represents Count
// occurrences that differ only in source port.
//
// A Record with a nonzero Lost is a loss record: it reports that Lost records are missing, and only Time, Node,
// Verdict, LossCause and LostInNamespace are also set.
type Record struct {
	Time time.Time `json:"time"` // time of the last occurrence
	Node string    `json:"node"` // the node that recorded the flow
	// FromNotice is true if the record is stored on the source pod's node, and comes from a denial notice that was sent
	// by Node, the destination's node.
	FromNotice bool      `json:"heard,omitempty"`
	Direction  Direction `json:"end,omitempty"`
	Verdict    Verdict   `json:"verdict,omitempty"` // the verdict that the kernel gave
	// PolicyVerdict is the verdict that the policies gave when the flow was recorded. It is set only if it differs from
	// Verdict.
	PolicyVerdict Verdict `json:"specified,omitempty"`
	// Stray is set if the record says nothing about the connections that an application needs.
	Stray       Stray    `json:"stray,omitempty"`
	Protocol    string   `json:"protocol,omitempty"` // TCP, UDP, SCTP, ICMP, ICMPv6, or a protocol number
	Source      Endpoint `json:"source,omitzero"`
	Destination Endpoint `json:"destination,omitzero"` // the real server, after DNAT
	// Service is the original destination, if DNAT changed it.
	Service netip.AddrPort `json:"service,omitzero"`
	// ServiceName is the Service that the client connected to, as namespace/name, if the node knew it.
	ServiceName string `json:"serviceName,omitempty"`
	// ViaNodePort is true if Service is a node port on an IP of the client pod's own node.
	ViaNodePort bool `json:"viaNodePort,omitempty"`
	// ViaNode is the IP of the recording node, if that node masquerades the external client of a Service. A server on
	// another node would see that node as the client.
	ViaNode netip.Addr `json:"viaNode,omitzero"`
	// Derived is true if the CLI has derived the record from another one, for pods that scale or move.
	Derived bool `json:"-"`
	// EgressGateway is set for an allowed connection that an EgressGateway selects.
	EgressGateway *Gateway `json:"egressGateway,omitempty"`
	// Firewall is set in the records of the node firewall. Their Destination is the address that the client dialed.
	Firewall FirewallTarget `json:"firewall,omitempty"`
	// ResetCause is set with the verdict Reset: pod-deleted, denied or egress-gateway.
	ResetCause string `json:"resetCause,omitempty"`
	*Decision
	// Audit is the verdict that the flow would get if the policies in audit mode were enforced. It is set only if that
	// verdict differs.
	Audit *Audit `json:"audit,omitempty"`
	Count uint64 `json:"count,omitempty"`
	// AlreadyOpen is true if the connection was opened before the agent started. Time is then when the agent found it,
	// and the record represents all open connections that differ only in source port.
	AlreadyOpen bool `json:"alreadyOpen,omitempty"`
	*FinalStats

	// Open is true if one of the connections is still open. It is set only in response to [Query.Coverage].
	Open bool `json:"open,omitempty"`

	Lost      uint64 `json:"lost,omitempty"`
	LossCause string `json:"cause,omitempty"`
	// LostInNamespace is the namespace of the local pods whose records are missing. If it is empty, any may be
	// affected.
	LostInNamespace string `json:"lostIn,omitempty"`

	// Summary is set if the record comes from a traffic history instead of an agent.
	Summary *Summary `json:"-"`
	// Coverage is set only in the first response to a query with [Query.Coverage], which describes no flow.
	Coverage *Coverage `json:"coverage,omitempty"`
}

// Gateway identifies an EgressGateway, with the node and source IP that the recording node expected a connection to
// use. Source is absent if no gateway was available.
type Gateway struct {
	Name   string     `json:"name"`
	Node   string     `json:"node,omitempty"`
	Source netip.Addr `json:"source,omitzero"`
}

// Endpoint is an endpoint of a flow: its source or destination.
type Endpoint struct {
	Address netip.Addr `json:"address"`
	Port    uint16     `json:"port,omitempty"`
	// APIServer is true if the peer kith.network/peer=api-server matches this endpoint. A destination is then a TCP
	// endpoint (IP and port) of the Service default/kubernetes. A source has the IP of such an endpoint, or is the node
	// with that IP, so it may be any process on that node.
	APIServer bool `json:"apiServer,omitempty"`
	// Domain is the DNS name that the source pod most recently resolved to Address. The pod may have connected to the
	// IP for another reason.
	Domain string `json:"domain,omitempty"`
	// Aliases are the other names in the CNAME chain of Domain, sorted and separated by spaces.
	Aliases string `json:"aliases,omitempty"`
	// OtherDomains are further names for which the pod had a valid answer with Address, in the format of Aliases. The
	// connection may have been meant for any of them.
	OtherDomains string `json:"otherDomains,omitempty"`
	// DomainExpired is true if the connection started after the DNS answer for Domain had expired. The client then
	// caches IPs beyond their TTL, and no domain rule allows the connection.
	DomainExpired bool `json:"domainExpired,omitempty"`
	*Owner
	// Summary is set if the record comes from a traffic history instead of an agent.
	Summary *EndpointSummary `json:"-"`
}

// Domains returns Domain and its aliases. A rule for any of them matches the endpoint, unless DomainExpired is set.
func (e Endpoint) Domains() []string { return strings.Fields(e.Domain + " " + e.Aliases) }

// Owner identifies the pod or node that has an IP. For a node, Pod is empty. An Endpoint has no Owner if its IP is
// outside the cluster or belongs to no known pod.
type Owner struct {
	Namespace string            `json:"namespace,omitempty"`
	Pod       string            `json:"pod,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	Workload  string            `json:"workload,omitempty"` // kind/name of the pod's controller
	Node      string            `json:"node,omitempty"`
}

// Decision identifies the policy and rule that decided a flow.
type Decision struct {
	Tier string `json:"tier,omitempty"` // Admin, NetworkPolicy, Baseline, NodeFirewall or NodeManagement; empty if no policy decided
	// Policy and Rule are the name of the deciding policy and the index of its rule.
	Policy string `json:"policy,omitempty"`
	Rule   *int   `json:"rule,omitempty"`
	// IsolatedBy lists the policies that isolate the pod, if none of their rules allows the connection.
	IsolatedBy []string `json:"isolatedBy,omitempty"`
	Reason     string   `json:"reason,omitempty"` // human-readable explanation
}

// Audit is the verdict that a flow would get if the policies in audit mode were enforced.
type Audit struct {
	Verdict Verdict `json:"verdict"`
	Decision
}

// FinalStats holds the final statistics of an allowed connection, from the time its conntrack entry was removed. When
// repeated connections are merged, only the record of the first connection has FinalStats.
type FinalStats struct {
	Answered bool          `json:"answered"`
	Duration time.Duration `json:"durationNanoseconds"`
	Packets  uint64        `json:"packets,omitempty"` // both directions; zero unless conntrack accounting is enabled
	Bytes    uint64        `json:"bytes,omitempty"`
}

// Connection identifies a connection by protocol, IPs and ports.
type Connection struct {
	Protocol            uint8
	Source, Destination netip.AddrPort // client and server, even if the observed packet was a reply
	Service             netip.AddrPort // original destination, if DNAT changed it
}

// viaService reports whether an observed connection went through a Service. A connection from a pod to its own IP
// counts even if Service is unset: some kernels do not report the original destination of a denied packet, and such a
// packet leaves the pod only if it was addressed to a Service.
func (c Connection) viaService() bool {
	return c.Service.IsValid() || c.Source.Addr() == c.Destination.Addr()
}

// AsEvaluated returns c with the destination by which policies evaluate it. See policy.EffectiveDestination.
func (c Connection) AsEvaluated() Connection {
	if policy.EffectiveDestination(identity.Protocol(c.Protocol), c.Service, c.Destination) == c.Service {
		c.Destination, c.Service = c.Service, netip.AddrPort{}
	}
	return c
}

// ProtocolName returns the name of the connection's protocol, or its number if it has no known name.
func (c Connection) ProtocolName() string {
	switch c.Protocol {
	case 1:
		return "ICMP"
	case 6:
		return "TCP"
	case 17:
		return "UDP"
	case 58:
		return "ICMPv6"
	case 132:
		return "SCTP"
	}
	return strconv.Itoa(int(c.Protocol))
}

// ProtocolNumber returns the number of the protocol that a record names, or -1 for another text.
func ProtocolNumber(name string) int {
	for n := range 256 {
		if (Connection{Protocol: uint8(n)}).ProtocolName() == name {
			return n
		}
	}
	return -1
}

// KernelEvent is the kernel's verdict for one direction of a connection: a dropped packet, or an accepted first
// packet.
type KernelEvent struct {
	At        time.Time
	Direction Direction
	Connection
	// FromHeaders is true if the kernel reported no conntrack entry, so that Service may be unset despite DNAT.
	FromHeaders bool
	// IsUntrackedToNode is true for a denied packet from a pod to its own node that has no conntrack entry, such as
	// a query to NodeLocal DNSCache.
	IsUntrackedToNode bool
	// MidStream is true for a TCP packet that did not open its connection.
	MidStream bool
	// Closing is true for a TCP packet with FIN or RST, or whose connection has had one.
	Closing bool
	// Masqueraded is true if the connection is known to get another source IP.
	Masqueraded bool
	// NoGateway is true if the policies allowed the packet, but no egress gateway delivers it.
	NoGateway bool
	// Prefix is the NFLOG prefix of a packet that the node firewall logged, or the cause of a reset.
	Prefix string
}

// Flow returns the input of policy.Decide for e.
func (e KernelEvent) Flow() policy.Flow {
	c := e.AsEvaluated()
	return policy.Flow{
		Source: c.Source.Addr(), Destination: c.Destination.Addr(), Protocol: identity.Protocol(c.Protocol), Port: c.Destination.Port(),
		Hairpin: c.viaService(), Untracked: e.IsUntrackedToNode,
	}
}

// MaxReadDelay is how long a conntrack event may wait in the kernel while nothing needs it.
const MaxReadDelay = time.Second

// ConntrackEvent is a conntrack event: the start of a connection or, if FinalStats is set, its end.
type ConntrackEvent struct {
	At time.Time
	Connection
	FinalStats *FinalStats
	// MidStream is true if conntrack has picked up a TCP connection whose start it did not see, or has forgotten.
	MidStream bool
	// Masqueraded is true if the node changes the connection's source IP.
	Masqueraded bool
	// Delayed is true if the event may have happened up to MaxReadDelay before At.
	Delayed bool
}

// Sort sorts records by time, then by node.
func Sort(all []Record) {
	slices.SortStableFunc(all, func(a, b Record) int { return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Node, b.Node)) })
}

// recordKey identifies a record for deduplication. Connections that start together, as those of client-go do, give a
// first record and one for its repeats. Those two differ only in their count, or in which of them is marked as open.
type recordKey struct {
	count               uint64
	isOpen              bool
	unixNano            int64
	node                string
	direction           Direction
	protocol            string
	source, destination netip.AddrPort
}

// Deduplicate iterates over the records in all and skips duplicates, which occur when saved files overlap. It also
// skips loss records (Lost > 0).
func Deduplicate(all []Record) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		seen := map[recordKey]bool{}
		isSorted := slices.IsSortedFunc(all, func(a, b Record) int { return a.Time.Compare(b.Time) })
		for i, r := range all {
			if isSorted && i > 0 && r.Time.After(all[i-1].Time) { // a duplicate has the same time
				seen = map[recordKey]bool{}
			}
			key := recordKey{
				max(r.Count, 1), r.Open, r.Time.UnixNano(), r.Node, r.Direction, r.Protocol,
				netip.AddrPortFrom(r.Source.Address, r.Source.Port), netip.AddrPortFrom(r.Destination.Address, r.Destination.Port),
			}
			if r.Lost > 0 || seen[key] {
				continue
			}
			seen[key] = true
			if !yield(r) {
				return
			}
		}
	}
}
