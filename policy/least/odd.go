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
	// brief is how long a connection lasts at most of which one alone is no habit. The kernel remembers one for two minutes after its end.
	brief = 5 * time.Minute
	// manyPorts are a scan, if each was tried at most few times.
	manyPorts, few = 10, 2
)

// scan is why a scan is left out.
const scan = "this looks like a port scan"

// impossible says why no policy that only adds to those of now allows what was seen; empty if one does.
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

// habits is how often something like it was seen, and who tried how many ports.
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

// tried reports whether the traffic is no more than a scan would make.
func (t *traffic) tried() bool { return t.port != 0 && t.count() <= few && t.lasted < brief }

// like is the way with everybody outside the cluster as one client, and the servers of one network as one.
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

// outside reports whether the party is neither a pod nor a node.
func (p party) outside() bool { return p.workload == nil && p.node == "" }

// odd says why traffic is none that a workload needs; empty if it may be.
func (h habits) odd(t *traffic) string {
	switch {
	case t.not && !t.answered && protocolOf(t.protocol) != identity.UDP: // by UDP some only send
		return "the destination did not respond"
	case t.tried() && h.ports[way{from: t.from, to: t.to}] >= manyPorts:
		return scan
	}
	return ""
}

// rare says that something was seen once, and may have been a person's try. Jobs do their work once, and all ask for names.
func (h habits) rare(t *traffic) string {
	if h.like[t.like()] > 1 || t.lasted >= brief || t.dns() || t.from.workload != nil && t.from.isJob() {
		return ""
	}
	return "only one connection was recorded"
}
