package metrics

import (
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

var (
	builtinRuleDropsDesc  = newDesc("kith_guard_dropped_packets_total", "Packets dropped by built-in rules, such as anti-spoofing, regardless of policy.", "cause")
	policyDroppedDesc     = newDesc("kith_policy_dropped_packets_total", "Packets that policies denied.", "tier", "direction")
	cleartextReceivedDesc = newDesc("kith_cleartext_received_packets_total", "Packets received outside the tunnel from nodes that should encrypt them.")

	// The label is not "namespace", because the Prometheus Operator sets that to the agent's own namespace.
	namespaceDeniedDesc = newDesc("kith_namespace_denied_packets_total",
		"Packets that policies denied, by the local pod's namespace. A lower bound above 100 per second for one set of policies and direction.",
		"pod_namespace", "direction")
)

// dropCounts accumulates the packets that Kith's nftables table has dropped since the agent started.
type dropCounts struct {
	byBuiltinRuleCause map[compile.DropCause]uint64
	byPolicyTier       map[tierDirection]uint64
	// cleartextPackets counts packets from peers that arrived outside the tunnel. These packets are only counted, not
	// dropped.
	cleartextPackets uint64
}

// tierDirection holds the labels of a policy drop counter.
type tierDirection struct {
	tier      policy.Tier
	direction policy.Direction
}

func newDropCounts() dropCounts {
	d := dropCounts{byBuiltinRuleCause: map[compile.DropCause]uint64{}, byPolicyTier: map[tierDirection]uint64{}}
	for _, cause := range compile.DropCauses() {
		d.byBuiltinRuleCause[cause] = 0
	}
	for _, tier := range []policy.Tier{policy.Admin, policy.NetworkPolicy, policy.Baseline} {
		d.byPolicyTier[tierDirection{tier, policy.Ingress}], d.byPolicyTier[tierDirection{tier, policy.Egress}] = 0, 0
	}
	return d
}

func (d *dropCounts) add(all []ruleset.RuleCounter) {
	for _, c := range all {
		if compile.CountsCleartext(c.Chain) {
			d.cleartextPackets += c.Packets
			continue
		}
		if tier, direction, ok := ruleset.ParseChainName(c.Chain); ok {
			d.byPolicyTier[tierDirection{tier, direction}] += c.Packets
			continue
		}
		d.byBuiltinRuleCause[compile.DropCauseOf(c.Chain, c.Sets)] += c.Packets
	}
}

func (d *dropCounts) collect(s metricSink) {
	s.counter(cleartextReceivedDesc, float64(d.cleartextPackets))
	for cause, n := range d.byBuiltinRuleCause {
		s.counter(builtinRuleDropsDesc, float64(n), string(cause))
	}
	for by, n := range d.byPolicyTier {
		s.counter(policyDroppedDesc, float64(n), by.tier.String(), by.direction.String())
	}
}

func (s metricSink) emitDenialCounts(byNamespace map[string]flow.DenialCount) {
	for namespace, count := range byNamespace {
		s.counter(namespaceDeniedDesc, float64(count.Ingress), namespace, policy.Ingress.String())
		s.counter(namespaceDeniedDesc, float64(count.Egress), namespace, policy.Egress.String())
	}
}
