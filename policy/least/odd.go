package least

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

const (
	// shortConnection is the duration below which a single connection counts as a one-off. It exceeds the two minutes
	// for which conntrack keeps a closed connection.
	brief = 5 * time.Minute
	// Traffic counts as a port scan if it uses at least manyPortsThreshold ports, each at most maxScanAttempts times.
	// More than manyPortsThreshold ports in one rule become a range.
	manyPorts, few = 10, 2
)

// reasonPortScan is the reason given for leaving out a port scan.
const scan = "this looks like a port scan"

// cannotAllowReason returns why no additional policy can or should allow t, or "". It removes the samples that current
// policies deny.
func (w *world) impossible(t *traffic) string {
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		if t.denied[d] > 0 && t.allowed[d] == 0 {
			return strings.TrimSuffix("it was denied: "+t.reason, ": ")
		}
	}
	if t.strange != "" {
		return t.strange
	}
	for _, p := range []party{t.from, t.to} {
		if p.workload != nil && p.selector == nil {
			return p.name() + " has no label that a policy could select"
		}
	}
	if protocolOf(t.protocol) == 0 {
		return "only a rule for all ports would allow " + t.protocol
	}
	var denied []string
	maps.DeleteFunc(t.samples, func(_ pair, s sample) bool {
		v := w.decide(s, w.Policies)
		for _, d := range []policy.Decision{v.Egress, v.Ingress} {
			if !d.Allowed {
				denied = append(denied, d.Reason)
			}
		}
		return !v.Allowed
	})
	if len(t.samples) == 0 {
		return "current policies deny it: " + slices.Min(denied)
	}
	return ""
}

// trafficStats counts similar connections, and the briefly used ports between each pair of endpoints.
type habits struct {
	like  map[way]uint64
	ports map[way]int
}

func habitsOf(all []*traffic) habits {
	h := habits{map[way]uint64{}, map[way]int{}}
	for _, t := range all {
		h.like[t.like()] += t.count()
		if t.tried() {
			h.ports[way{from: t.from, to: t.to}]++
		}
	}
	return h
}

// isProbe reports whether t has so few and such short connections that it could be part of a port scan.
func (t *traffic) tried() bool { return t.port != 0 && t.count() <= few && t.lasted < brief }

// generalize returns the key under which similar traffic is counted. All external clients count as one, as do the
// external servers of one /16 (IPv6: /32).
func (w way) like() way {
	if w.from.outside() {
		w.from.address = netip.Addr{}
	}
	if w.to.outside() {
		bits := 16
		if w.to.address.Is6() {
			bits = 32
		}
		if network, err := w.to.address.Prefix(bits); err == nil {
			w.to.address = network.Addr()
		}
	}
	return w
}

// isExternal reports whether the endpoint is neither a workload nor a node.
func (p party) outside() bool { return p.workload == nil && p.node == "" }

// anomalyReason returns why t does not look like traffic that a workload needs, or "".
func (h habits) odd(t *traffic) string {
	switch {
	case t.not && !t.answered && protocolOf(t.protocol) != identity.UDP: // some UDP clients expect no reply
		return "the destination did not respond"
	case t.tried() && h.ports[way{from: t.from, to: t.to}] >= manyPorts:
		return scan
	}
	return ""
}

// oneOffReason returns a reason if t is a single short connection, which may have been a manual test. It exempts Jobs,
// which run once, and DNS.
func (h habits) rare(t *traffic) string {
	if h.like[t.like()] > 1 || t.lasted >= brief || t.dns() || t.from.workload != nil && t.from.isJob() {
		return ""
	}
	return "only one connection was recorded"
}
