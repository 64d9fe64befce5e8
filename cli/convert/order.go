package convert

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
)

// sortKey returns the text by which Calico 3.32 sorts policies of the same order (PolKVLess in felix/calc).
func (s *inputObject) sortKey() string {
	return s.name + "/" + s.namespace + "/" + s.object.Kind
}

// sortKeysByVersion returns the text by which each version of Calico sorts policies of the same order. Recent versions
// keep a name as written, and older ones always start it with the namespace and the tier.
func (s *inputObject) sortKeysByVersion() [2]string {
	written := s.root().lookup("metadata").lookup("name").scalarText()
	return [2]string{written + "/" + s.namespace + "/" + s.object.Kind, policy.Name{Namespace: s.namespace, Name: "default." + s.name}.String()}
}

// rejectAmbiguousOrder rejects a Calico policy with a Deny rule if a policy of the same order may allow the same
// traffic, and Calico's versions disagree on which of them comes first.
func (a *tierAssigner) rejectAmbiguousOrder() {
	for i, s := range a.sections {
		first := s.origin.input
		_, later := a.index.candidates(i)
		for _, j := range later {
			t := a.sections[j]
			second := t.origin.input
			if first.family != familyCalico || second.family != familyCalico || first.order != second.order {
				break
			}
			if first == second || !s.mayShareSubjects(t) {
				continue
			}
			x, y := first.sortKeysByVersion(), second.sortKeysByVersion()
			if x[0] < y[0] && x[1] < y[1] && first.namespaceAssumed == second.namespaceAssumed {
				continue
			}
			a.rejectConflictingDenies(s, t)
			a.rejectConflictingDenies(t, s)
		}
	}
}

func (a *tierAssigner) rejectConflictingDenies(s, other ruleSection) {
	for _, deny := range s.rulesWithAction(policy.Deny) {
		if slices.ContainsFunc(other.rulesWithAction(policy.Accept), func(r parsedRule) bool { return a.mayShareTraffic(deny, r) }) {
			deny.origin.reject("has the same order as " + other.origin.input.Policy + ", and Calico's version decides which comes first; give the policies different orders")
		}
	}
}

// precedes reports whether Calico may evaluate section s and then the later section t for the same pod. The
// alternatives of one policy are not ordered, because they are copies of the same rules.
func (s ruleSection) precedes(t ruleSection) bool {
	a, b := s.origin.input, t.origin.input
	return a.family == familyCalico && b.family == familyCalico && (a != b || s.alternative == t.alternative) && s.mayShareSubjects(t)
}

// isFollowedBy reports whether Calico evaluates a rule with the given action after rule n of section i, and both may
// match the same traffic.
func (a *tierAssigner) isFollowedBy(i, n int, action policy.Action) bool {
	s := a.sections[i]
	conflicts := func(r parsedRule) bool { return r.Action == action && a.mayShareTraffic(s.rules[n], r) }
	hasConflict := func(j int) bool {
		return slices.ContainsFunc(a.sections[j].rules, conflicts) && s.precedes(a.sections[j])
	}
	_, later := a.index.candidates(i)
	return s.origin.input.family == familyCalico && (slices.ContainsFunc(s.rules[n+1:], conflicts) || slices.ContainsFunc(later, hasConflict))
}

// dropRedundantDenies removes each Calico Deny rule that follows Kubernetes' NetworkPolicies and precedes no Allow for
// the same traffic, because the default deny has the same effect.
func (a *tierAssigner) dropRedundantDenies() {
	for i := range a.sections {
		s := &a.sections[i]
		if from := s.origin.input; from.family != familyCalico || from.order <= calicoOrderOfK8sPolicies {
			continue
		}
		for n := len(s.rules) - 1; n >= 0; n-- {
			if s.rules[n].Action == policy.Deny && !a.isFollowedBy(i, n, policy.Accept) {
				s.rules = slices.Delete(s.rules, n, n+1)
			}
		}
	}
}

// placedSection is a Calico section whose rules are in the Admin tier.
type placedSection struct {
	ruleSection
	priority int32
}

// emitAdminRules emits the rules of section i for the Admin tier, and adds that section to placed. A Calico
// section gets the lowest priority that follows all placed sections that may treat the same traffic differently.
func (a *tierAssigner) emitAdminRules(i int, rules []parsedRule, placed map[int]placedSection) {
	s := a.sections[i]
	s.rules = rules
	if s.origin.input.family == familyCilium {
		a.emitClusterPolicies(s, policy.Admin, denyPriority, s.rulesWithAction(policy.Deny))
		a.emitClusterPolicies(s, policy.Admin, lastPriority, s.rulesWithAction(policy.Accept))
		return
	}
	if !slices.ContainsFunc(rules, func(r parsedRule) bool { return r.Action != policy.Accept || r.precedesDeny }) {
		a.emitClusterPolicies(s, policy.Admin, lastPriority, rules)
		return
	}
	priority := int32(denyPriority)
	positions, _ := a.index.candidates(i)
	for _, j := range positions {
		earlier, isPlaced := placed[j]
		if isPlaced && earlier.priority >= priority && earlier.precedes(s) && anyPair(earlier.rules, rules, func(r, q parsedRule) bool { return r.Action != q.Action }) {
			priority = earlier.priority + 1
		}
	}
	if priority >= lastPriority {
		s.origin.reject(fmt.Sprintf("follows %d policies that may select the same pods, and the Admin tier has no priority left; merge some of them", lastPriority-denyPriority))
		return
	}
	a.emitClusterPolicies(s, policy.Admin, priority, rules)
	placed[i] = placedSection{s, priority}
}
