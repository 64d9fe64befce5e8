package convert

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// emitOrderedRules emits ClusterNetworkPolicies for the rules whose precedence matters.
func (p *placement) ordered(sections []section) {
	rejectTies(sections)
	dropRedundantDenies(sections)
	next := [2]int32{denyPriority, denyPriority} // next Calico priority, indexed by direction
	for i, s := range sections {
		switch from := s.at.source; from.family {
		case admin:
			p.clusterWide(s, from.tier, int32(from.order), s.rules)
		case cilium:
			p.clusterWide(s, policy.Admin, denyPriority, s.having(policy.Deny))
			p.clusterWide(s, policy.Admin, lastPriority, slices.DeleteFunc(s.having(policy.Accept), func(r rule) bool { return !r.NamesDomains() }))
		case calico:
			if rules := calicoPrecedence(sections[i:]); len(rules) > 0 {
				p.clusterWide(s, policy.Admin, next[s.direction], rules)
				next[s.direction]++
			}
		}
	}
}

// rejectTies rejects Calico Deny rules that compete with Allow rules of the same order in a policy of the other scope.
// Calico breaks ties by name, but does not document how the namespace counts.
func rejectTies(sections []section) {
	for _, s := range sections {
		from, denies := s.at.source, s.having(policy.Deny)
		if from.family != calico || len(denies) == 0 {
			continue
		}
		for _, t := range sections {
			other := t.at.source
			tied := other.family == calico && other.order == from.order && other.namespace != from.namespace && t.direction == s.direction
			if tied && len(t.having(policy.Accept)) > 0 && s.subject.mayOverlap(t.subject) {
				denies[0].at.reject("has the same order as " + other.Policy + "; give the policies different orders")
			}
		}
	}
}

// followedBy reports whether a rule with the given action may apply to the same pods after rule n of sections[0].
func followedBy(sections []section, n int, action policy.Action) bool {
	s := sections[0]
	has := func(r rule) bool { return r.Action == action }
	return slices.ContainsFunc(s.rules[n+1:], has) || slices.ContainsFunc(sections[1:], func(later section) bool {
		return later.at.source != s.at.source && later.direction == s.direction && slices.ContainsFunc(later.rules, has) && s.subject.mayOverlap(later.subject)
	})
}

// dropRedundantDenies removes the Calico Deny rules that no Allow rule follows, because the default deny has the same
// effect.
func dropRedundantDenies(sections []section) {
	for i := range sections {
		s := &sections[i]
		if from := s.at.source; from.family != calico || from.order <= kubernetesOrder {
			continue
		}
		for n := len(s.rules) - 1; n >= 0 && s.rules[n].Action == policy.Deny && !followedBy(sections[i:], n, policy.Accept); n-- {
			s.rules = s.rules[:n]
		}
	}
}

// calicoAdminRules returns the rules of sections[0] that must go into the Admin tier. An Allow that precedes a Deny
// becomes a Pass, which leaves the decision to the NetworkPolicy that contains the same rule.
func calicoPrecedence(sections []section) (out []rule) {
	for n, r := range sections[0].rules {
		switch {
		case r.Action == policy.Deny:
			if r.at.source.order >= kubernetesOrder {
				r.at.report(Narrower, "now takes precedence over Kubernetes NetworkPolicies, which Calico evaluates at order 1000")
			}
		case followedBy(sections, n, policy.Deny):
			r.Action = policy.Pass
		default:
			continue
		}
		out = append(out, r)
	}
	return out
}
