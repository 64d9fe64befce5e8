package flow

import (
	"cmp"
	"slices"
	"strconv"
	"time"
)

// Total counts the connections between two workloads that had the same port, protocol, IP family and decision.
type Total struct {
	Count       uint64    `json:"count"`
	Last        time.Time `json:"last"`
	Source      string    `json:"source"`      // NS/KIND/NAME of a workload, or else a pod, node or IP
	Destination string    `json:"destination"` // like Source, followed by the port
	Protocol    string    `json:"protocol"`
	Decision    string    `json:"decision"` // verdict, direction and deciding policy
	// AtLeast is true if Count is a lower bound, because a traffic history stores only whether a connection repeated.
	AtLeast bool `json:"atLeast,omitempty"`
	// IPv6 is false for IPv4, and for the entries of a traffic history, which does not store the IP family.
	IPv6 bool `json:"ipv6,omitempty"`
}

// ProtocolText returns the protocol as text output shows it, such as TCP or TCP/IPv6.
func (t Total) ProtocolText() string {
	if t.IPv6 && t.Protocol != "ICMPv6" {
		return t.Protocol + "/IPv6"
	}
	return t.Protocol
}

// DenialCount is a number of denied packets in each direction.
type DenialCount struct{ Ingress, Egress uint64 }

// Totals aggregates records by workload. The zero value is ready to use.
type Totals struct {
	Lost        uint64           // number of missing records
	totalsByKey map[Total]*Total // the key is the Total without Count, AtLeast and Last
}

// Add adds r to the totals, unless it is stray.
func (t *Totals) Add(r Record) {
	if t.Lost += r.Lost; r.Lost > 0 || r.Stray != "" {
		return
	}
	key := Total{Source: r.Source.aggregateName(), Destination: r.Destination.aggregateName(), Protocol: r.Protocol, IPv6: r.IsIPv6(), Decision: r.DecisionText()}
	if r.Destination.Port > 0 {
		key.Destination += ":" + strconv.Itoa(int(r.Destination.Port))
	}
	if t.totalsByKey == nil {
		t.totalsByKey = map[Total]*Total{}
	}
	sum := t.totalsByKey[key]
	if sum == nil {
		sum = &key
		t.totalsByKey[key] = sum
	}
	sum.Count += r.Count
	sum.AtLeast = sum.AtLeast || r.Summary != nil && r.Summary.Repeated
	if r.Time.After(sum.Last) {
		sum.Last = r.Time
	}
}

// Top returns the n largest totals in descending order, or all if n is 0.
func (t *Totals) Top(n int) []Total {
	out := []Total{}
	for _, sum := range t.totalsByKey {
		out = append(out, *sum)
	}
	slices.SortFunc(out, func(a, b Total) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), b.Last.Compare(a.Last), cmp.Compare(a.Source, b.Source), cmp.Compare(a.Destination, b.Destination),
			cmp.Compare(a.Decision, b.Decision), cmp.Compare(a.ProtocolText(), b.ProtocolText()))
	})
	if n > 0 && len(out) > n {
		out = out[:n]
	}
	return out
}

// aggregateName returns the name under which an endpoint is aggregated: its workload if it has one, otherwise its pod,
// node or IP.
func (e Endpoint) aggregateName() string {
	if e.Owner != nil && e.Workload != "" {
		return e.Namespace + "/" + e.Workload
	}
	if e.Address.Is6() && e.Owner == nil && e.String() == e.Address.String() {
		return "[" + e.Address.String() + "]"
	}
	return e.String()
}
