package metrics

import (
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

var (
	guardDropped  = desc("kith_guard_dropped_packets_total", "Packets dropped by built-in rules, such as anti-spoofing, regardless of policy.", "cause")
	policyDropped = desc("kith_policy_dropped_packets_total", "Packets that policies denied.", "tier", "direction")
	cleartext     = desc("kith_cleartext_received_packets_total", "Packets received outside the tunnel from nodes that should encrypt them.")
)

// dropCounts accumulates the packets that Kith's nftables table has dropped since the agent started.
type drops struct {
	guards   map[compile.Cause]uint64
	policies map[decider]uint64
	// cleartext counts unencrypted packets from peers, which are not dropped.
	cleartext uint64
}

// tierDirection holds the labels of a policy drop counter.
type decider struct {
	tier      policy.Tier
	direction policy.Direction
}

func newDrops() drops {
	d := drops{guards: map[compile.Cause]uint64{}, policies: map[decider]uint64{}}
	for _, cause := range compile.Causes() {
		d.guards[cause] = 0
	}
	for _, tier := range []policy.Tier{policy.Admin, policy.NetworkPolicy, policy.Baseline} {
		d.policies[decider{tier, policy.Ingress}], d.policies[decider{tier, policy.Egress}] = 0, 0
	}
	return d
}

func (d *drops) add(all []ruleset.Counted) {
	for _, c := range all {
		if compile.CountsCleartext(c.Chain) {
			d.cleartext += c.Packets
			continue
		}
		if tier, direction, ok := ruleset.DeciderOf(c.Chain); ok {
			d.policies[decider{tier, direction}] += c.Packets
			continue
		}
		d.guards[compile.CauseOf(c.Chain, c.Sets)] += c.Packets
	}
}

func (d *drops) collect(s sink) {
	s.counter(cleartext, float64(d.cleartext))
	for cause, n := range d.guards {
		s.counter(guardDropped, float64(n), string(cause))
	}
	for by, n := range d.policies {
		s.counter(policyDropped, float64(n), by.tier.String(), by.direction.String())
	}
}
