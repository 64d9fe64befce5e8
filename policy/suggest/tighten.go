package suggest

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// To tighten a namespace is to replace its policies by namespace with policies by workload.

// hideNamespacePolicies finds the policies that the result replaces, and removes them from the snapshot, so that the
// workloads get rules of their own. cs.limitingPolicies keeps them, so what they deny stays denied. A namespace keeps
// its policies if none of its traffic gets a rule.
func (r *Result) hideNamespacePolicies(req Request) {
	cs, hasTraffic := r.snapshot, map[string]bool{}
	for _, t := range r.allowedTraffic {
		for _, d := range req.Directions {
			if w := t.subject(d).workload; w != nil {
				hasTraffic[w.namespace] = true
			}
		}
	}
	cs.setPolicies(slices.DeleteFunc(slices.Clone(cs.Policies), func(p policy.Policy) bool {
		isTarget := cs.namespacePolicies[p.Key()] && slices.Contains(req.Targets, Target{Namespace: p.Namespace})
		hasOtherDirection := len(req.Directions) == 1 && p.RulesFor(req.Directions[0].Opposite()) != nil
		switch {
		case !isTarget, hasOtherDirection:
			return false
		case !hasTraffic[p.Namespace]:
			r.addNote("%s keeps its policies by namespace, because none of its recorded connections gets a rule", p.Namespace)
			return false
		case isExternalPolicy(p) && !cs.selectsWholeWorkload(p):
			r.addNote("%s stays as it is, because it selects no whole workload that could take over its rules", p.Key())
			return false
		}
		cs.replaced = append(cs.replaced, p)
		return !isExternalPolicy(p)
	}))
}

// selectsWholeWorkload reports whether a workload can take over the rules of p without giving them to further pods.
func (cs *clusterSnapshot) selectsWholeWorkload(p policy.Policy) bool {
	return slices.ContainsFunc(cs.workloads, func(w *workload) bool {
		return w.namespace == p.Namespace && len(nonMatchingPods(cs.withAllLabels(w.pods), p.Subject)) == 0
	})
}

// isExternalPolicy reports whether a policy by namespace is a result of addExternalPolicy. Its rules are for one
// workload already, and users edit their networks, so the workload's policy gets a copy of them.
func isExternalPolicy(p policy.Policy) bool {
	return p.Egress == nil && !p.Subject.Empty() && !slices.ContainsFunc(*p.Ingress, isSameNamespaceRule)
}

func isSameNamespaceRule(r policy.Rule) bool {
	return slices.ContainsFunc(r.Peers, func(p policy.Peer) bool { return p.OwnNamespace && p.Pods.Empty() })
}

// inheritedRules returns the ingress rules that a workload takes over from its replaced policies.
func (cs *clusterSnapshot) inheritedRules(w *workload) (rules []rule) {
	for _, p := range cs.replaced {
		if p.Namespace == w.namespace && isExternalPolicy(p) && cs.selectsAnyPod(p.Subject, w) {
			for _, kept := range *p.Ingress {
				rules = append(rules, widenedRule(kept, "the clients that "+p.Name+" admits, which are not narrowed further"))
			}
		}
	}
	if len(rules) > 0 {
		rules = append(rules, cs.serviceLBRules(w)...)
	}
	return rules
}

// isTightened reports whether a workload loses a policy by namespace in direction d.
func (cs *clusterSnapshot) isTightened(w *workload, d policy.Direction) bool {
	return slices.ContainsFunc(cs.replaced, func(p policy.Policy) bool {
		return p.Namespace == w.namespace && p.RulesFor(d) != nil && cs.selectsAnyPod(p.Subject, w)
	})
}

// addDefaultDenyPolicies overwrites each replaced policy with a default deny. Deleting a policy instead would take a
// second command, and deleting it first would cause an outage. The denials must come last, because kubectl applies in
// order.
func (r *Result) addDefaultDenyPolicies() {
	var names []string
	isReplaced := map[policy.Name]bool{}
	for _, old := range r.snapshot.replaced {
		deny := policy.Policy{Namespace: old.Namespace, Name: old.Name, Subject: labels.Everything()}
		if isExternalPolicy(old) { // Kith's admission policy warns of a selector that becomes empty
			deny.Subject = old.Subject
		}
		if old.Ingress != nil {
			deny.Ingress = &policy.Rules{}
			r.noteUnusedRules(old, policy.Ingress)
		}
		if old.Egress != nil {
			deny.Egress = &policy.Rules{}
			r.noteUnusedRules(old, policy.Egress)
		}
		isReplaced[old.Key()] = true
		r.Policies = append(r.Policies, Policy{Policy: deny, Description: "a default deny that replaces the policy by namespace"})
		names = append(names, old.Key().String())
	}
	if len(names) > 0 {
		r.snapshot.setPolicies(slices.DeleteFunc(r.snapshot.Policies, func(p policy.Policy) bool { return isReplaced[p.Key()] }))
		r.addNote("a default deny replaces %s; it denies what was not recorded, including wider rules that you added, and later pods such as a certificate's HTTP solver", joinNames(names))
	}
}

// noteUnusedRules names the rules of a replaced policy that have a peer or a port which no recorded connection uses,
// such as one that the user has added.
func (r *Result) noteUnusedRules(old policy.Policy, d policy.Direction) {
	if isExternalPolicy(old) {
		return
	}
	traffic := slices.DeleteFunc(slices.Clone(r.allowedTraffic), func(t *trafficGroup) bool {
		w := t.subject(d).workload
		return w == nil || w.namespace != old.Namespace
	})
	isUnused := func(part policy.Rule) bool {
		alone := policy.Policy{Namespace: old.Namespace, Subject: old.Subject, Ingress: &policy.Rules{part}, Egress: &policy.Rules{part}}
		return !slices.ContainsFunc(traffic, func(t *trafficGroup) bool { return !r.snapshot.needsRuleWith(t, d, &policyIndex{}, alone) })
	}
	for i, whole := range *old.RulesFor(d) {
		if isSameNamespaceRule(whole) && len(whole.Peers) == 1 || slices.Equal(whole.Ports, dnsPorts()) {
			continue // see baseRules
		}
		var parts []policy.Rule
		for peer := range slices.Chunk(whole.Peers, 1) {
			parts = append(parts, policy.Rule{Peers: peer, Ports: whole.Ports, AllPorts: whole.AllPorts})
		}
		for port := range slices.Chunk(whole.Ports, 1) {
			parts = append(parts, policy.Rule{Peers: whole.Peers, AllPeers: whole.AllPeers, Ports: port})
		}
		if slices.ContainsFunc(parts, isUnused) {
			r.addNote("spec.%s[%d] of %s has a peer or port that no recorded connection uses; if you still need it, copy it to a workload's policy", d, i, old.Key())
		}
	}
}

// noteAuditedPolicies warns of each policy in audit mode that, once enforced, would overlap with the result. The
// remains of a trial do not count.
func (r *Result) noteAuditedPolicies(req Request) {
	for _, p := range r.snapshot.Audited {
		isOfOtherKind := r.snapshot.namespacePolicies[p.Key()] != req.ByNamespace
		if isOfOtherKind && !p.OnTrial && slices.Contains(req.Targets, Target{Namespace: p.Namespace}) {
			r.addNote("%s is in audit mode, and was ignored; a policy by namespace undoes any stricter policy for the same pods, so enforce or delete it, and run this again", p.Key())
		}
	}
}
