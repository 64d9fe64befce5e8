package suggest

import (
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// namespaceScope is the part of a namespace that its policy selects in one direction. Policies add up, so the scope
// leaves out the pods that have a policy of their own.
type namespaceScope struct {
	namespace string
	direction policy.Direction
	subject   labels.Selector
	members   []*workload   // the workloads with a pod that subject matches
	isNew     bool          // subject matches a pod that no earlier policy by namespace selects
	except    []policy.Name // the policies whose pods subject does not match
	// replacesFloor means that only the floor isolates the members so far.
	replacesFloor bool
}

// namespaceScopes returns the scopes for the namespaces of the subjects, except those without members.
func (r *Result) namespaceScopes(subjects []*workload, directions []policy.Direction) (all []namespaceScope) {
	byNamespace := map[string][]*workload{}
	for _, s := range subjects {
		byNamespace[s.namespace] = append(byNamespace[s.namespace], s)
	}
	for _, namespace := range slices.Sorted(maps.Keys(byNamespace)) {
		for _, d := range directions {
			if scope := r.scopeOf(byNamespace[namespace], d); len(scope.members) > 0 {
				all = append(all, scope)
			}
		}
	}
	return all
}

// scopeOf returns the scope for all workloads of one namespace.
func (r *Result) scopeOf(workloads []*workload, d policy.Direction) namespaceScope {
	cs := r.snapshot
	scope := namespaceScope{namespace: workloads[0].namespace, direction: d}
	pods := cs.withAllLabels(podsExcept(workloads))
	own := cs.specificPolicies(scope.namespace, d)
	selected, open := podsByPolicy(pods, own)
	for _, p := range own {
		scope.except = append(scope.except, p.Key())
		if p.Tier == policy.Baseline {
			r.addUndecided("the pods that the Baseline policy %s selects get no policy by namespace for %s, because that would override its denials; "+
				"generate policies by workload for them", p.Name, d)
		}
	}
	var exclusions []labels.Requirement
	for _, p := range own {
		if p.Subject.Empty() {
			r.addNote("%s gets no policy by namespace for %s, because %s applies to all of its pods", scope.namespace, d, p.Key())
			return scope
		}
		exclusions = append(exclusions, exclusionOf(p.Subject, selected[p.Key()], open))
	}
	earlier := cs.earlierPolicies(scope.namespace, d)
	hasFloor := d == policy.Ingress && cs.hasFloor(scope.namespace)
	if len(earlier) == 0 && cs.onlyRepairs && !hasFloor {
		return scope
	}
	if len(earlier) > 0 && cs.allowsDenied { // a repair respects the exclusions that the user has added
		added, _ := earlier[0].Subject.Requirements()
		exclusions, open = append(exclusions, added...), matchingPods(open, earlier[0].Subject)
	}
	scope.subject = joinExclusions(exclusions)
	scope.isNew = len(earlier) == 0 || cs.hasUncoveredPod(matchingPods(open, scope.subject), earlier)
	scope.replacesFloor = hasFloor && len(earlier) == 0
	for _, w := range workloads {
		if cs.selectsAnyPod(scope.subject, w) {
			scope.members = append(scope.members, w)
		} else {
			r.noteIsolated(w, d)
		}
	}
	for _, p := range nonMatchingPods(open, scope.subject) {
		r.addUndecided("%s stays open for %s, because no single label separates it from the pods that have their own policy; "+
			"add a label, or generate a policy for that workload", cs.workloadByPod[p.Key()], d)
	}
	return scope
}

// podsByPolicy returns the pods whose labels the subject of each policy matches, and the pods that none matches.
func podsByPolicy(pods []identity.Pod, policies []policy.Policy) (selected map[policy.Name][]identity.Pod, open []identity.Pod) {
	selected, index := map[policy.Name][]identity.Pod{}, indexPolicies(policies)
	for _, pod := range pods {
		matching := slices.DeleteFunc(index.candidates(pod), func(p policy.Policy) bool { return !p.Subject.Matches(labels.Set(pod.Labels)) })
		for _, p := range matching {
			selected[p.Key()] = append(selected[p.Key()], pod)
		}
		if len(matching) == 0 {
			open = append(open, pod)
		}
	}
	return selected, open
}

// earlierPolicies returns the current policies by namespace for direction d, without those for outside clients.
func (cs *clusterSnapshot) earlierPolicies(namespace string, d policy.Direction) (all []policy.Policy) {
	for _, p := range cs.Policies {
		if p.Namespace == namespace && p.RulesFor(d) != nil && cs.namespacePolicies[p.Key()] && !isExternalPolicy(p) {
			all = append(all, p)
		}
	}
	return all
}

// hasUncoveredPod reports whether none of the policies selects one of the pods. A deleted workload does not count,
// because it may have had a policy of its own.
func (cs *clusterSnapshot) hasUncoveredPod(pods []identity.Pod, policies []policy.Policy) bool {
	for _, p := range policies {
		pods = nonMatchingPods(pods, p.Subject)
	}
	return slices.ContainsFunc(pods, func(p identity.Pod) bool { return cs.workloadByPod[p.Key()].isRunning })
}

// specificPolicies returns the policies that a rule for a whole namespace would undo in direction d.
func (cs *clusterSnapshot) specificPolicies(namespace string, d policy.Direction) (all []policy.Policy) {
	for _, p := range cs.Policies {
		isByNamespace := p.Tier == policy.NetworkPolicy && cs.namespacePolicies[p.Key()] || d == policy.Ingress && cs.isFloorDenial(p)
		if p.RulesFor(d) == nil || p.Subject == nil || isByNamespace {
			continue
		}
		if _, canMatch := p.Subject.Requirements(); canMatch && (p.Namespace == namespace || cs.isBaselineDenial(p, namespace, d)) {
			all = append(all, p)
		}
	}
	return all
}

// isBaselineDenial reports whether p has a Deny rule that a policy for the namespace could override. It cannot override
// a denial of outside networks for all of its pods, because its rules for those networks follow from the records.
func (cs *clusterSnapshot) isBaselineDenial(p policy.Policy, namespace string, d policy.Direction) bool {
	if p.Tier != policy.Baseline || p.Namespaces == nil {
		return false
	}
	mayBePods := func(peer policy.Peer) bool {
		return peer.SelectsPods() || peer.Block != nil && slices.ContainsFunc(cs.podRange, peer.Block.CIDR.Overlaps)
	}
	canBeOverridden := func(rule policy.Rule) bool {
		return rule.Action == policy.Deny && (rule.AllPeers || !p.Subject.Empty() || slices.ContainsFunc(rule.Peers, mayBePods))
	}
	return p.Namespaces.Matches(cs.namespaceLabels(namespace)) && slices.ContainsFunc(*p.RulesFor(d), canBeOverridden)
}

// exclusionOf returns a requirement that no pod of a selector meets, and that as many of the open pods as possible do.
// It prefers to negate a part of the selector, because that also holds for pods that start later.
func exclusionOf(selector labels.Selector, selected, open []identity.Pod) labels.Requirement {
	requirements, _ := selector.Requirements()
	requirements = slices.Clone(requirements)
	slices.SortStableFunc(requirements, func(a, b labels.Requirement) int { return compareLabelKeys(a.Key(), b.Key()) })
	shared, _ := labels.SelectorFromSet(commonStableLabels(selected)).Requirements()
	opposite := map[selection.Operator]selection.Operator{
		selection.Equals: selection.NotIn, selection.In: selection.NotIn, selection.NotIn: selection.In,
		selection.Exists: selection.DoesNotExist, selection.DoesNotExist: selection.Exists,
	}
	var best labels.Requirement
	fewest := len(open) + 1
	for _, q := range slices.Concat(requirements, shared) {
		negated, _ := labels.NewRequirement(q.Key(), opposite[q.Operator()], q.ValuesUnsorted()) // q has passed the same validation
		if lost := len(nonMatchingPods(open, labels.NewSelector().Add(*negated))); lost < fewest {
			best, fewest = *negated, lost
		}
	}
	return best
}

// joinExclusions returns a selector with one NotIn requirement for each key.
func joinExclusions(exclusions []labels.Requirement) labels.Selector {
	selector, notIn := labels.NewSelector(), map[string][]string{}
	for _, q := range exclusions {
		if q.Operator() == selection.NotIn {
			notIn[q.Key()] = append(notIn[q.Key()], q.ValuesUnsorted()...)
		} else if known, _ := selector.Requirements(); !slices.ContainsFunc(known, q.Equal) {
			selector = selector.Add(q)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(notIn)) {
		q, _ := labels.NewRequirement(key, selection.NotIn, slices.Compact(slices.Sorted(slices.Values(notIn[key]))))
		selector = selector.Add(*q)
	}
	return selector
}

// matchingPods returns the pods that a selector matches.
func matchingPods(pods []identity.Pod, selector labels.Selector) []identity.Pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p identity.Pod) bool { return !selector.Matches(labels.Set(p.Labels)) })
}

// nonMatchingPods returns the pods that a selector does not match.
func nonMatchingPods(pods []identity.Pod, selector labels.Selector) []identity.Pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p identity.Pod) bool { return selector.Matches(labels.Set(p.Labels)) })
}

// narrow returns the selector of a member, without the pods that the scope leaves out.
func (scope namespaceScope) narrow(member labels.Selector) labels.Selector {
	exclusions, _ := scope.subject.Requirements()
	for _, q := range exclusions {
		if _, isDecided := member.RequiresExactMatch(q.Key()); !isDecided {
			member = member.Add(q)
		}
	}
	return member
}
