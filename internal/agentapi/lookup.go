package agentapi

import (
	"net/netip"
	"time"
)

// LookupPath accepts a POST that makes the agent resolve a domain name from the network namespace of a pod or of the
// node. The URL parameter "lookup" is a Lookup in JSON, and the response is a LookupResult.
const LookupPath = "/v1/lookup"

// LookupTimeout limits one Lookup. It allows for three name servers that do not respond.
const LookupTimeout = 20 * time.Second

// Lookup is a request to resolve a name as a pod or a node would. The agent cannot read a pod's resolv.conf, so the
// request has the settings from which the kubelet wrote that file.
type Lookup struct {
	Name string `json:"name"`
	// Sources holds the IPs of the pod or node. Only their IP families are resolved.
	Sources []netip.Addr `json:"sources"`
	// Cluster is set if the pod uses the cluster's DNS. Its servers and options replace those of the node, and its
	// search domains come before those of the node.
	Cluster *DNSConfig `json:"cluster,omitempty"`
	// Pod is the pod's dnsConfig, which is appended to the other settings. OnlyPod is true for the dnsPolicy None.
	Pod     DNSConfig `json:"pod,omitzero"`
	OnlyPod bool      `json:"onlyPod,omitempty"`
}

// DNSConfig holds the settings of a resolv.conf(5) file. An option has the form NAME or NAME:VALUE.
type DNSConfig struct {
	Servers []netip.Addr `json:"servers,omitempty"`
	Search  []string     `json:"search,omitempty"`
	Options []string     `json:"options,omitempty"`
}

// LookupResult is the result of a Lookup.
type LookupResult struct {
	Outcome LookupOutcome `json:"outcome"`
	// Detail says where the addresses come from, or why there are none.
	Detail    string       `json:"detail"`
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Names holds the name that resolved, with its search domain, and then the targets of its CNAME records. It is
	// empty if the addresses come from a hosts file.
	Names []string `json:"names,omitempty"`
	// TriedNames lists the names that were queried, in order.
	TriedNames []string `json:"tried,omitempty"`
	// Server is the name server that decided the outcome. TCP is true if the last query to that server used TCP.
	Server netip.Addr `json:"server,omitzero"`
	TCP    bool       `json:"tcp,omitempty"`
	// Untrusted is true if domain rules do not learn IPs from Server.
	Untrusted bool `json:"untrusted,omitempty"`
}

// LookupOutcome classifies a LookupResult.
type LookupOutcome string

// The outcomes of a Lookup.
const (
	LookupResolved     LookupOutcome = "resolved"
	LookupNotFound     LookupOutcome = "notFound"     // the name does not exist, or has no IP in the source's families
	LookupServerError  LookupOutcome = "serverError"  // the server responded with an error, such as SERVFAIL
	LookupUnanswered   LookupOutcome = "unanswered"   // the server did not respond
	LookupInconclusive LookupOutcome = "inconclusive" // the agent could not complete the lookup
)
