package convert

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// emitOrderedRules emits ClusterNetworkPolicies for the rules whose precedence matters.
func (a *tierAssigner) emitOrderedRules(sections []ruleSection) {
	rejectAmbiguousOrder(sections)
	dropRedundantDenies(sections)
	// the priority for the next converted Calico policy, indexed by direction
	next := [2]int32{denyPriority, denyPriority}
	for i, s := range sections {
		switch from := s.origin.input; from.family {
		case familyAdmin:
			a.emitClusterPolicies(s, from.tier, int32(from.order), s.rules)
		case familyCilium:
			a.emitClusterPolicies(s, policy.Admin, denyPriority, s.rulesWithAction(policy.Deny))
			a.emitClusterPolicies(s, policy.Admin, lastPriority, slices.DeleteFunc(s.rulesWithAction(policy.Accept), func(r parsedRule) bool { return !r.NamesDomains() }))
		case familyCalico:
			if rules := calicoAdminRules(sections[i:]); len(rules) > 0 {
				a.emitClusterPolicies(s, policy.Admin, next[s.direction], rules)
				next[s.direction]++
			}
		}
	}
}

// rejectAmbiguousOrder rejects a Calico policy with Deny rules if a policy with Allow rules has the same order, may
// select the same pods, and is in another namespace or global. Calico breaks such ties by name, but does not document
// how the namespace affects that comparison.
func rejectAmbiguousOrder(sections []ruleSection) {
	for _, s := range sections {
		from, denies := s.origin.input, s.rulesWithAction(policy.Deny)
		if from.family != familyCalico || len(denies) == 0 {
			continue
		}
		for _, t := range sections {
			other := t.origin.input
			tied := other.family == familyCalico && other.order == from.order && other.namespace != from.namespace && t.direction == s.direction
			if tied && len(t.rulesWithAction(policy.Accept)) > 0 && s.subject.mayOverlap(t.subject) {
				denies[0].origin.reject("has the same order as " + other.Policy + "; give the policies different orders")
			}
		}
	}
}

// isFollowedByAction reports whether a rule with the given action is evaluated after rule n of sections[0], and may
// apply to the same pods.
func isFollowedByAction(sections []ruleSection, n int, action policy.Action) bool {
	s := sections[0]
	has := func(r parsedRule) bool { return r.Action == action }
	return slices.ContainsFunc(s.rules[n+1:], has) || slices.ContainsFunc(sections[1:], func(later ruleSection) bool {
		return later.origin.input != s.origin.input && later.direction == s.direction && slices.ContainsFunc(later.rules, has) && s.subject.mayOverlap(later.subject)
	})
}

// dropRedundantDenies removes each Calico Deny rule after which no Allow rule is evaluated. The default deny has the
// same effect as such a rule.
func dropRedundantDenies(sections []ruleSection) {
	for i := range sections {
		s := &sections[i]
		if from := s.origin.input; from.family != familyCalico || from.order <= calicoOrderOfK8sPolicies {
			continue
		}
		for n := len(s.rules) - 1; n >= 0 && s.rules[n].Action == policy.Deny && !isFollowedByAction(sections[i:], n, policy.Accept); n-- {
			s.rules = s.rules[:n]
		}
	}
}

// calicoAdminRules returns the rules of sections[0] that must go into the Admin tier: every Deny, and every Allow that
// precedes a Deny. Such an Allow becomes a Pass, which skips the later Deny. The traffic is then allowed by the
// generated NetworkPolicy, which also contains that Allow rule.
func calicoAdminRules(sections []ruleSection) (out []parsedRule) {
	for n, r := range sections[0].rules {
		switch {
		case r.Action == policy.Deny:
			if r.origin.input.order >= calicoOrderOfK8sPolicies {
				r.origin.addFinding(Narrower, "now takes precedence over Kubernetes NetworkPolicies, which Calico evaluates at order 1000")
			}
		case isFollowedByAction(sections, n, policy.Deny):
			r.Action = policy.Pass
		default:
			continue
		}
		out = append(out, r)
	}
	return out
}
