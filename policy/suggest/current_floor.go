package suggest

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// A pod's first NetworkPolicy replaces the floor for that pod. A new policy must therefore recognize the floor that the
// cluster already has, and repeat what it admits.

// isForAllPods reports whether p is a Baseline policy for the ingress of all pods in the namespaces that it selects.
func isForAllPods(p policy.Policy) bool {
	return p.Tier == policy.Baseline && p.Ingress != nil && p.Namespaces != nil && p.Subject != nil && p.Subject.Empty()
}

// hasAnyFloor reports whether the cluster has a floor, even one that the user has edited.
func (cs *clusterSnapshot) hasAnyFloor() bool {
	return slices.ContainsFunc(cs.baseline, func(p policy.Policy) bool {
		isGenerated := p.Ingress != nil && cs.namespacePolicies[p.Key()]
		return cs.isFloorDenial(p) || isGenerated && slices.ContainsFunc(*p.Ingress, isDenial)
	})
}

func isDenial(r policy.Rule) bool { return r.Action == policy.Deny }

// isFloorDenial reports whether p denies other namespaces as the floor does. The floor's own policy does not count once
// the user has changed what it denies, because a NetworkPolicy in its place would not deny the same.
func (cs *clusterSnapshot) isFloorDenial(p policy.Policy) bool {
	if !isForAllPods(p) {
		return false
	}
	rules := *p.Ingress
	first := slices.IndexFunc(rules, isDenial)
	admitsNamespace := func(r policy.Rule) bool { return r.AllPorts && isSameNamespaceRule(r) }
	isEveryPod := func(peer policy.Peer) bool {
		return peer.Namespaces != nil && peer.Namespaces.Empty() && peer.Pods.Empty()
	}
	return first > 0 && rules[first].AllPorts && slices.ContainsFunc(rules[first].Peers, isEveryPod) && slices.ContainsFunc(rules[:first], admitsNamespace)
}

// hasFloor reports whether the current floor isolates a namespace, and no other Baseline policy restricts it further.
func (cs *clusterSnapshot) hasFloor(namespace string) (found bool) {
	for _, p := range cs.baseline {
		switch {
		case cs.isFloorDenial(p):
			found = found || p.Namespaces.Matches(cs.namespaceLabels(namespace))
		case p.Ingress != nil && p.Subject != nil && cs.isBaselineDenial(p, namespace, policy.Ingress):
			return false
		}
	}
	return found
}

// floorClientRules returns the rules with which the current floor admits clients to all pods.
func (cs *clusterSnapshot) floorClientRules() (rules []rule) {
	for _, p := range cs.baseline {
		if cs.namespacePolicies[p.Key()] && isForAllPods(p) {
			rules = append(rules, repeatedRules(p)...)
		}
	}
	return rules
}

// baselinePolicies returns the Baseline policies that decide on the ingress of a namespace's pods, up to the floor's
// denial. A NetworkPolicy replaces the Baseline tier for its pods, so the first one must repeat what these admit.
func (cs *clusterSnapshot) baselinePolicies(namespace string) (all []policy.Policy) {
	for _, p := range slices.SortedFunc(slices.Values(cs.baseline), policy.Policy.Compare) {
		if p.Ingress == nil || p.Subject == nil || p.Namespaces == nil || !p.Namespaces.Matches(cs.namespaceLabels(namespace)) {
			continue
		}
		if all = append(all, p); cs.isFloorDenial(p) {
			break
		}
	}
	return all
}

// baselineRules returns the rules with which the Baseline policies admit other namespaces to all pods of w, which may
// be a whole namespace.
func (cs *clusterSnapshot) baselineRules(w *workload) (rules []rule) {
	for _, p := range cs.baselinePolicies(w.namespace) {
		if p.Subject.Empty() || w != cs.wholeNamespace(w.namespace) && len(nonMatchingPods(cs.withAllLabels(w.pods), p.Subject)) == 0 {
			rules = append(rules, repeatedRules(p)...)
		}
	}
	return rules
}

// addBaselineCopies repeats the Baseline policies for some of a scope's pods. In the namespace's policy, their
// rules would apply to the other pods too.
func (r *Result) addBaselineCopies(scope namespaceScope) {
	cs := r.snapshot
	exclusions, _ := scope.subject.Requirements()
	for _, p := range cs.baselinePolicies(scope.namespace) {
		subject, rules := p.Subject.Add(exclusions...), repeatedRules(p)
		needsCopy := func(w *workload) bool {
			hasStandingRule := w.isClusterDNS() && cs.namespacePolicies[p.Key()]
			return cs.selectsAnyPod(subject, w) && !hasStandingRule
		}
		if !p.Subject.Empty() && len(rules) > 0 && slices.ContainsFunc(scope.members, needsCopy) {
			repeated := Policy{Policy: policy.Policy{Namespace: scope.namespace, Subject: subject}, Description: "the pods of the Baseline policy " + p.Name, ByNamespace: true}
			r.setRules(&repeated, policy.Ingress, rules)
			r.addPolicy(repeated, p.Name)
		}
	}
}

// repeatedRules returns the ingress rules of p before its first denial, except the one for the subject's namespace. A
// Pass rule of the Baseline tier admits its peers too.
func repeatedRules(p policy.Policy) (rules []rule) {
	for _, r := range *p.Ingress {
		switch {
		case r.Action == policy.Deny:
			return rules
		case len(r.Peers) > 1 || len(r.Peers) == 1 && !isSameNamespaceRule(r):
			r.Action = policy.Accept
			rules = append(rules, widenedRule(r, "as in the Baseline policy "+p.Name+", which no longer applies to these pods"))
		}
	}
	return rules
}

// nonPodRule returns a rule for the nodes and outside hosts, which the floor does not stop.
func (r *Result) nonPodRule() (rules []rule) {
	peers := r.snapshot.blocksOutsidePods()
	if len(peers) == 0 {
		return nil
	}
	all := widenedRule(policy.Rule{AllPorts: true, Peers: peers}, "nodes and outside clients, which the floor admits too, because a repair must cut nothing")
	r.explainPodRange(&all)
	return []rule{all}
}
