// Package history defines the TrafficHistory object: the distinct connections of one namespace during the last 30 days,
// and the periods for which that list may be incomplete.
//
// Each agent merges the connections of its own pods, and its own gaps, into the object. One agent, the coordinator,
// adds the gaps of nodes that do not record, and advances History.CompleteUntil. Readers call Decode, and then
// History.Coverage to learn what the absence of an entry means.
//
// Invariants:
//   - Every connection between Since and CompleteUntil is represented by an entry, or falls into a gap. Connections
//     from a pod to its own IP, the kubelet's probes, stray records and the hostNetwork pods' ends are not recorded.
//   - Merge is idempotent, and its result is within MaxEntries, MaxGaps and MaxBytes. What it drops becomes a gap.
//   - Decode rejects a newer format version, so that an older agent never overwrites it.
//
// Out of scope: observing connections (policy/flow/observe), and reading and writing the object.
package history

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// Retention is the period that a history covers at most.
	Retention = 30 * 24 * time.Hour
	// RefreshInterval is the precision of Entry.LastSeen: the last connection may be this much later.
	RefreshInterval = 6 * time.Hour
	// WriteDelay is the time within which a working agent stores a new kind of connection.
	WriteDelay = time.Minute
	// LongLivedAfter is the age from which a connection counts as long-lived.
	LongLivedAfter = 5 * time.Minute
)

// History is the content of one namespace's TrafficHistory object. All times are whole seconds in UTC.
type History struct {
	// Since is the time at which recording started. It is not advanced when entries expire: see Coverage.
	Since time.Time
	// CompleteUntil is the time up to which the coordinator has verified that each node with pods of the namespace has
	// either stored its connections or has a gap. It is zero before the first check. Later entries may exist.
	CompleteUntil time.Time
	// NextCheck is the time by which CompleteUntil will have advanced, unless recording has stopped.
	NextCheck time.Time
	Gaps      []Gap
	Entries   []Entry
	// Namespaces has the labels of the namespaces that the entries refer to, by name. The labels of a namespace that is
	// not in the map are unknown.
	Namespaces map[string]Namespace
	// Compressed reports that the history has outgrown format 1. It never returns to that format, because the admission
	// policy refuses a lower version.
	Compressed bool
}

// Namespace holds a namespace's labels as of the time ObservedAt.
type Namespace struct {
	Labels     map[string]string `json:"labels,omitempty"`
	ObservedAt time.Time         `json:"seen"`
}

// Kind is the type of an Endpoint.
type Kind string

// The kinds of endpoints, and the meaning of Endpoint.Name for each.
const (
	KindWorkload  Kind = "Workload"  // kind/name, as returned by WorkloadName
	KindNode      Kind = "Node"      // the node's name, or Wildcard
	KindAPIServer Kind = "APIServer" // no name
	KindDomain    Kind = "Domain"    // the DNS name that the client had resolved to an external IP
	KindExternal  Kind = "External"  // an IP outside the cluster, or Wildcard; external clients are always Wildcard
	KindUnknown   Kind = "Unknown"   // no name: a pod IP whose pod was not known, or the many targets of a scan
)

// Wildcard is the name of an endpoint that represents several nodes or external IPs. Entry.PeerCIDRs contains their
// IPs.
const Wildcard = "*"

// Endpoint is the client or server of a connection. Its maps and slices may be shared, and must not be modified.
type Endpoint struct {
	Kind Kind   `json:"kind"`
	Name string `json:"name,omitempty"`
	// Namespace, Labels and OmittedLabels are set only for KindWorkload. Pods of one workload that differ in Labels
	// are separate endpoints.
	Namespace string            `json:"namespace,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	// OmittedLabels are the sorted keys of the pods' other labels, whose values change between replicas, versions or
	// runs. Whether a selector on such a key matches is unknown. Wildcard as a key means that any key may have been
	// omitted.
	OmittedLabels []string `json:"omittedLabels,omitempty"`
	// Aliases, set only for KindDomain, are the sorted other names in the CNAME chain. They may be omitted.
	Aliases []string `json:"aliases,omitempty"`
}

// String returns a name such as shop/Deployment/web, Domain/example.org or APIServer.
func (e Endpoint) String() string {
	switch {
	case e.Kind == KindWorkload:
		return e.Namespace + "/" + e.Name
	case e.Name == "":
		return string(e.Kind)
	}
	return string(e.Kind) + "/" + e.Name
}

// Key returns a text that is equal for equal endpoints.
func (e Endpoint) Key() string {
	var b strings.Builder
	b.WriteString(e.String())
	for _, key := range slices.Sorted(maps.Keys(e.Labels)) {
		b.WriteString(" " + key + "=" + e.Labels[key])
	}
	for _, key := range slices.Concat(e.OmittedLabels, e.Aliases) {
		b.WriteString(" " + key)
	}
	return b.String()
}

// Direction and Verdict have the values of flow.Direction and flow.Verdict, and can be converted to them.
type (
	Direction string
	Verdict   string
)

// The directions and verdicts of an entry.
const (
	Egress  Direction = "egress"
	Ingress Direction = "ingress"
	Allowed Verdict   = "allowed"
	Denied  Verdict   = "denied"
)

// Entry represents all connections that agree in the fields from Subject to DeniedByPeer. A connection between two pods
// has an egress entry in the client's namespace and an ingress entry in the server's, which may be the same namespace.
type Entry struct {
	Subject   Endpoint  `json:"-"`         // the workload of this namespace whose policies were evaluated
	Peer      Endpoint  `json:"-"`         // the server for egress, after Service DNAT; the client for ingress
	Direction Direction `json:"direction"` // egress if Subject is the client
	Protocol  string    `json:"protocol"`  // as in flow.Record
	// Port is the server's port, after Service DNAT. It is 0 for a protocol without ports, and if Scan is set.
	Port uint16 `json:"port,omitempty"`
	// Verdict is the verdict in Direction only. The other end's policies may have denied an allowed egress connection.
	Verdict Verdict `json:"verdict"`
	// Audit is the verdict that the policies in audit mode would have given, if it differs from Verdict.
	Audit Verdict `json:"audit,omitempty"`
	// Scan marks an entry that represents denied or unanswered attempts on many ports or peers.
	Scan bool `json:"scan,omitempty"`
	// DomainExpired marks connections to a KindDomain peer that started after the DNS answer had expired.
	DomainExpired bool `json:"domainExpired,omitempty"`
	// DeniedByPeer marks a denied egress entry whose verdict is that of the server, which is in another namespace. Such
	// entries are a sample, and the connections also have an allowed entry.
	DeniedByPeer bool `json:"deniedByPeer,omitempty"`

	// PeerCIDRs contain all IPs of a peer that is not a workload. They are single IPs until there are more than
	// MaxPeerCIDRs, and are then widened, so they may also contain IPs that never were peers. Private peers stay
	// listed beside a wider CIDR, so the CIDRs may overlap.
	PeerCIDRs []netip.Prefix `json:"peerCIDRs,omitempty"`
	// ClientsByDay dates the PeerCIDRs of external clients, so that a client expires although its port stays in use. If
	// it is empty, all clients count as seen at LastSeen. Dropping it only delays their expiry.
	ClientsByDay []ClientDay `json:"clientsByDay,omitempty"`
	// PortNames are the names that the server pod gave to Port, and Services the Services (namespace/name) through
	// which it was reached. Both are sorted, and have at most MaxNames elements.
	PortNames []string `json:"portNames,omitempty"`
	Services  []string `json:"services,omitempty"`
	// OtherDomains are names, sorted and at most MaxOtherDomains, that the client had also resolved to the peer's IP.
	OtherDomains []string `json:"otherDomains,omitempty"`
	// NodePort is a node port of the client's own node through which the peer was reached.
	NodePort netip.AddrPort `json:"nodePort,omitzero"`
	// ViaNode is the IP of a node that masquerades the external clients on their way through a Service.
	ViaNode netip.Addr `json:"viaNode,omitzero"`

	// Answered reports that a connection got a reply, and Unanswered that one got none. If neither is set, it is
	// unknown.
	Answered   bool `json:"answered,omitempty"`
	Unanswered bool `json:"unanswered,omitempty"`
	// Repeated reports that there was more than one connection.
	Repeated bool `json:"repeated,omitempty"`
	// LongLived reports that a connection was open for LongLivedAfter, or was already established when an agent
	// started.
	LongLived bool `json:"longLived,omitempty"`

	FirstSeen time.Time `json:"firstSeen"`
	// LastSeen is a time at which a connection started or was open. The last one may be up to RefreshInterval later.
	LastSeen time.Time `json:"lastSeen"`
}

// Key returns a text that is equal for entries that Merge combines.
func (e Entry) Key() string {
	return strings.Join([]string{
		e.Subject.Key(), string(e.Direction), e.Peer.Key(), e.Protocol, strconv.Itoa(int(e.Port)), string(e.Verdict), string(e.Audit), strconv.FormatBool(e.Scan),
		strconv.FormatBool(e.DomainExpired), strconv.FormatBool(e.DeniedByPeer),
	}, "\t")
}

// Endpoints returns the client and the server of the entry's connections.
func (e Entry) Endpoints() (client, server Endpoint) {
	if e.Direction == Egress {
		return e.Subject, e.Peer
	}
	return e.Peer, e.Subject
}
