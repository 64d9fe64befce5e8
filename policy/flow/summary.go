package flow

import (
	"net/netip"
	"slices"
	"time"

	"go4.org/netipx"
)

// Summary marks a Record that represents all connections of one kind in a namespace's traffic history. Such a record
// has no Node, Decision or source port, its Count is a lower bound, and its last connection may be hours later than its
// Time.
type Summary struct {
	First    time.Time // time of the first connection
	Repeated bool      // there was more than one connection
	// LongLived reports that a connection stayed open for minutes or longer. Recent reports that the first connection
	// is too new to know that.
	LongLived, Recent bool
	// Scan marks denied or unanswered attempts on many ports or peers. The destination port is then 0.
	Scan bool
	// Services has the namespace/name of each Service that led to the destination, separated by spaces.
	Services string
}

// EndpointSummary marks an Endpoint that represents a whole workload or several IPs.
//
// For a workload, Owner.Pod is not the name of a real pod, but kind/name with an optional suffix after a space.
// Endpoint.Address is then a placeholder in the pod network.
type EndpointSummary struct {
	// Name describes an endpoint that is not a workload, such as "API server" or a domain name.
	Name string
	// CIDRs contain all IPs that the endpoint may have had.
	CIDRs []netip.Prefix
	// OmittedLabels are the keys of labels whose values were not recorded. The key * represents any key.
	OmittedLabels []string
	// PortNames are the names that a destination pod gave to the port, if they are known.
	PortNames []string
	// Unidentified reports that the endpoint is an unknown pod, or the many targets of a scan.
	Unidentified bool
}

// IsLongLived reports whether r represents a connection that is still open, that is older than its agent, or that a
// history marks as long-lived.
func (r Record) IsLongLived() bool {
	return r.Open || r.AlreadyOpen || r.Summary != nil && r.Summary.LongLived
}

// OmitsLabel reports whether the endpoint's pods may have had a label with this key whose value was not recorded.
func (e Endpoint) OmitsLabel(key string) bool {
	if e.Summary == nil || e.Owner == nil {
		return false
	}
	_, recorded := e.Labels[key]
	return !recorded && (slices.Contains(e.Summary.OmittedLabels, key) || slices.Contains(e.Summary.OmittedLabels, "*"))
}

// SplitByCIDR returns the records with each one whose peer is a set of several CIDRs replaced by one record per CIDR.
// The result may be the slice all.
func SplitByCIDR(all []Record) []Record {
	if !slices.ContainsFunc(all, func(r Record) bool { return r.Source.Summary != nil || r.Destination.Summary != nil }) {
		return all
	}
	out := make([]Record, 0, len(all))
	for _, r := range all {
		peer, subject := &r.Source, &r.Destination
		if r.Direction == Egress {
			peer, subject = subject, peer
		}
		if peer.Summary == nil || len(peer.Summary.CIDRs) < 2 || peer.QualifiedPodName() != "" {
			out = append(out, r)
			continue
		}
		whole := *peer.Summary
		for _, cidr := range whole.CIDRs {
			part := whole
			part.CIDRs = []netip.Prefix{cidr}
			peer.Address, peer.Summary = cidr.Addr(), &part
			subject.useFamilyOf(cidr.Addr())
			r.Count = 1
			out = append(out, r)
		}
	}
	return out
}

// useFamilyOf gives a summarized workload its placeholder IP of the same family as other.
func (e *Endpoint) useFamilyOf(other netip.Addr) {
	if e.Summary == nil || e.Address.Is4() == other.Is4() {
		return
	}
	for _, cidr := range e.Summary.CIDRs {
		if cidr.Addr().Is4() == other.Is4() {
			e.Address = PlaceholderIP(cidr, Egress)
		}
	}
}

// PlaceholderIP returns the IP of a summarized workload at one end of a connection. It is near the top of the pod
// network, which is allocated to a node last.
func PlaceholderIP(podNetwork netip.Prefix, direction Direction) netip.Addr {
	last := netipx.PrefixLastIP(podNetwork)
	if direction == Egress {
		return last.Prev().Prev()
	}
	return last.Prev()
}

// Coverage describes how complete one node's records of allowed connections are.
type Coverage struct {
	// Since is the time from which the node has a record, or a loss record, of every new connection.
	Since time.Time `json:"since"`
	// Evicted reports that Since is later than the agent's start, because older records were overwritten.
	Evicted bool `json:"evicted,omitempty"`
	// Problem, if not empty, is the reason why allowed connections are missing regardless of Since.
	Problem string `json:"problem,omitempty"`
	// DenialsSince is like Since for denials, which have their own memory.
	DenialsSince time.Time `json:"denialsSince,omitzero"`
	// Records is the number of stored records that follow in the response. A follower has all of them after that many.
	Records int `json:"records,omitempty"`
}
