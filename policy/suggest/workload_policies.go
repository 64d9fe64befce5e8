package suggest

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// addWorkloadPolicies adds a NetworkPolicy for each subject that needs one and has a label that a policy could select.
func (r *Result) addWorkloadPolicies(subjects []*workload, directions []policy.Direction) {
	var withoutTraffic []string
	for _, s := range subjects {
		members := r.memberTraffic(s)
		hasTraffic := len(r.allowedTrafficOf[s]) > 0
		isTightened := slices.ContainsFunc(directions, func(d policy.Direction) bool { return r.snapshot.isTightened(s, d) })
		needsRulesAnyway := len(members) > 0 || len(r.snapshot.inheritedRules(s)) > 0 || s.isClusterDNS()
		switch {
		case !hasTraffic && !(isTightened && needsRulesAnyway):
			withoutTraffic = append(withoutTraffic, s.String())
		case s.selector == nil:
			r.addNote("%s has no label that a policy could select: add one, such as app", s)
		default:
			r.addWorkloadPolicy(s, directions, members)
		}
	}
	if len(withoutTraffic) > 0 {
		r.addNote("no traffic was recorded for %s, for which no policy is suggested", joinNames(withoutTraffic))
	}
}

// addWorkloadPolicy adds the policy for s, unless the current policies isolate s and allow its traffic. members is the
// result of memberTraffic.
func (r *Result) addWorkloadPolicy(s *workload, directions []policy.Direction, members []*trafficGroup) {
	cs := r.snapshot
	p := Policy{Policy: policy.Policy{Namespace: s.namespace, Subject: s.selector}, Description: s.describe()}
	r.noteUnknownMembers(s, directions)
	if !s.isRunning {
		p.Description += ", which has no running pod"
	}
	for _, d := range directions {
		isIsolated := len(cs.isolatingPolicies(s, d)) > 0
		isUnderFloor := cs.allowsDenied && d == policy.Ingress && cs.hasFloor(s.namespace)
		if !isIsolated && isUnderFloor {
			r.repairUnderFloor(&p, s)
			continue
		}
		if (cs.onlyRepairs || isUnderFloor) && (!isIsolated || r.repairIsolatedParts(s, d)) {
			continue
		}
		unrecorded := slices.DeleteFunc(slices.Clone(members), func(t *trafficGroup) bool { return !cs.needsRule(t, d) })
		rules := r.rulesFor(s, d, append(r.neededTraffic([]*workload{s}, d), unrecorded...))
		if d == policy.Ingress {
			rules = append(rules, cs.inheritedRules(s)...)
		}
		if isIsolated && !cs.isTightened(s, d) {
			r.noteIsolated(s, d)
			if len(rules) == 0 {
				continue
			}
		} else if dns, isNeeded := r.unrecordedDNSRule(s, d, members); isNeeded {
			rules = slices.Insert(rules, 0, dns)
		}
		if len(rules) == 0 {
			p.Description += "\nNo recorded " + d.String() + " traffic needs a rule."
		}
		r.setRules(&p, d, rules)
	}
	if p.Ingress != nil || p.Egress != nil {
		r.addPolicy(p, r.nameFor(s, directions[0]))
	}
}

// repairIsolatedParts reports whether only some pods of s are isolated in direction d, and then adds the policies for
// their denied connections. A policy for all of s would isolate the other pods, and give their peers to these.
func (r *Result) repairIsolatedParts(s *workload, d policy.Direction) bool {
	cs := r.snapshot
	parts := cs.isolatedParts(s, d)
	denied := slices.DeleteFunc(r.neededTraffic([]*workload{s}, d), func(t *trafficGroup) bool {
		// After a failover, the pod of a recorded denial is no longer among the isolated ones.
		return !cs.isDenied(t, d) && !(t.wasDenied[d] && cs.repairsClient(t.from))
	})
	for _, part := range parts {
		if rules := r.rulesFor(s, d, denied); len(rules) > 0 {
			p := Policy{Policy: policy.Policy{Namespace: s.namespace, Subject: part}, Description: "the isolated pods of " + s.describe()}
			r.setRules(&p, d, rules)
			r.addPolicy(p, r.nameFor(s, d))
		}
	}
	return len(parts) > 0
}

// isolatedParts returns a selector for each NetworkPolicy that isolates pods of w in direction d, unless those policies
// isolate all of its pods in any role.
func (cs *clusterSnapshot) isolatedParts(w *workload, d policy.Direction) (parts []labels.Selector) {
	names, openPods := cs.isolatingPolicies(w, d), slices.Concat(w.pods, cs.withAllLabels(w.pods))
	for _, p := range cs.kept.candidates(cs.withAllLabels(w.pods)...) {
		if slices.Contains(names, p.Key().String()) {
			requirements, _ := p.Subject.Requirements()
			parts, openPods = append(parts, w.selector.Add(requirements...)), nonMatchingPods(openPods, p.Subject)
		}
	}
	if len(openPods) == 0 {
		return nil
	}
	return parts
}

// repairUnderFloor sets the ingress rules of p, if the floor denies a wanted client of s. The policy replaces the floor
// for s, so it also admits everything that the floor does.
func (r *Result) repairUnderFloor(p *Policy, s *workload) {
	cs := r.snapshot
	if !slices.ContainsFunc(r.neededTraffic([]*workload{s}, policy.Ingress), cs.isDeniedAtIngress) {
		return
	}
	standing := slices.Concat([]rule{sameNamespaceRule()}, cs.baselineRules(s), r.nonPodRule())
	r.setRules(p, policy.Ingress, append(standing, r.rulesFor(s, policy.Ingress, r.neededTraffic([]*workload{s}, policy.Ingress, standing...))...))
}

// noteIsolated remembers a workload for noteIsolatedWorkloads, if a current policy isolates it in direction d.
func (r *Result) noteIsolated(w *workload, d policy.Direction) {
	if len(r.snapshot.isolatingPolicies(w, d)) > 0 && !slices.Contains(r.isolatedWorkloads, w) {
		r.isolatedWorkloads = append(r.isolatedWorkloads, w)
	}
}

// noteIsolatedWorkloads adds one note for all such workloads, so that it does not bury the others during an outage.
func (r *Result) noteIsolatedWorkloads(req Request) {
	var names []string
	for _, w := range r.isolatedWorkloads {
		names = append(names, w.String())
	}
	if len(names) > 0 && !r.snapshot.isForOneConnection {
		r.addNote("current policies already isolate %s: traffic that they allow remains allowed", joinNames(names))
	}
	for _, t := range req.Targets {
		isNamespacePolicy := func(p policy.Policy) bool { return p.Namespace == t.Namespace && r.snapshot.namespacePolicies[p.Key()] }
		if t.Workload != "" && !req.IncludeDenied && slices.ContainsFunc(r.snapshot.Policies, isNamespacePolicy) {
			r.addNote("%s has a policy by namespace, which only the policies for all of its workloads replace: name the namespace instead", t.Namespace)
		}
	}
}
