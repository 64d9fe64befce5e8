package convert

import (
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// isolator is a set of pods whose traffic in one direction is denied by default.
type isolator struct {
	podSelector
	// namespaceNames lists the pods' namespaces if NetworkPolicies isolate them.
	namespaceNames []string
	// clusterWide is true if a Baseline-tier Deny isolates the pods.
	clusterWide      bool
	namespaceAssumed bool
}

func subjectOf(p policy.Policy) podSelector {
	return podSelector{labels.Everything(), p.Subject}.inNamespace(p.Namespace)
}

func (a *tierAssigner) collectIsolators() {
	for _, p := range a.native {
		for _, d := range bothDirections() {
			if p.Tier == policy.NetworkPolicy && p.RulesFor(d) != nil {
				a.isolators[d] = append(a.isolators[d], isolator{podSelector: subjectOf(p), namespaceNames: []string{p.Namespace}})
			}
		}
	}
	for _, s := range a.sections {
		if namespaces, fixed := s.subject.fixedNamespaces(); s.isolates {
			a.isolators[s.direction] = append(a.isolators[s.direction], isolator{s.subject, namespaces, !fixed, s.origin.input.namespaceAssumed})
		}
	}
}

// isolatorsOf returns the isolators that may apply to the section's pods. certain is true if it is known for each
// isolator whether it covers the section's namespaces. An isolator that certainly isolates all the pods is returned
// alone.
func (a *tierAssigner) isolatorsOf(s ruleSection) (out []isolator, certain bool) {
	assumed := s.origin.input.namespaceAssumed
	certain = true
	for _, i := range a.isolators[s.direction] {
		anyNamespace := i.contains(podSelector{labels.Everything(), i.labels})
		placementKnown := anyNamespace || assumed == i.namespaceAssumed
		if areDisjoint(i.labels, s.subject.labels) || placementKnown && areDisjoint(i.namespaces, s.subject.namespaces) {
			continue
		}
		if placementKnown && i.contains(s.subject) {
			return []isolator{i}, i.usesOnlyNamespaceName()
		}
		out, certain = append(out, i), certain && placementKnown && i.usesOnlyNamespaceName()
	}
	return out, certain
}

// needsAdminAccept reports whether the section's allow rules go into the Admin tier, because no NetworkPolicy can
// express the rules. A NetworkPolicy needs a known namespace, and must not select a pod that nothing else isolates.
func (a *tierAssigner) needsAdminAccept(s ruleSection) bool {
	if _, fixed := s.subject.fixedNamespaces(); !fixed || s.isolates {
		return !fixed
	}
	isolators, _ := a.isolatorsOf(s)
	return slices.ContainsFunc(isolators, func(i isolator) bool { return !i.usesOnlyNamespaceName() })
}

// emitAdditiveRules emits NetworkPolicies for allow rules that must isolate no further pod. A NetworkPolicy isolates
// every pod that it selects, so each selects only pods that are isolated anyway.
func (a *tierAssigner) emitAdditiveRules(s ruleSection, remaining remainingRules) {
	if len(remaining.rules) == 0 {
		return
	}
	isolators, certain := a.isolatorsOf(s)
	namespaces, fixed := s.subject.fixedNamespaces()
	if !fixed {
		namespaces = a.copyNamespaces[s.direction]
		certain = certain && !slices.ContainsFunc(a.isolators[s.direction], func(i isolator) bool { return i.namespaceAssumed })
	}
	for _, namespace := range namespaces {
		for _, subject := range isolatedSubsets(s.subject, namespace, isolators) {
			a.emitNetworkPolicy(s, namespace, subject, remaining.rules)
		}
	}
	what := fmt.Sprintf("the %s allow rules", s.direction)
	if !fixed {
		what += [...]string{
			policy.Ingress: " for named ports and for sources other than pods",
			policy.Egress:  " for named ports and (without --api-server) the API server",
		}[s.direction]
	}
	deniedElsewhere := !fixed && remaining.deniable && slices.ContainsFunc(isolators, func(i isolator) bool { return i.clusterWide })
	switch covered := slices.ContainsFunc(isolators, func(i isolator) bool { return i.contains(s.subject) }); {
	case len(isolators) > 0 && (!certain || !s.subject.usesOnlyNamespaceName()):
		s.origin.addFinding(Narrower, what+" need a NetworkPolicy in each namespace with isolated pods, and these namespaces are not known; "+
			"select namespaces by name, and give every policy a namespace")
	case deniedElsewhere && len(a.declaredNamespaces) == 0:
		s.origin.addFinding(Narrower, what+" need a NetworkPolicy in each namespace; add the cluster's Namespace objects to the input")
	case !fixed:
		s.origin.warn(what + " are copied to the input's namespaces with isolated pods; convert again after adding a namespace or a policy")
	case len(isolators) == 0:
		s.origin.warn(what + " are omitted, because no policy in the input isolates these pods; convert again after adding one")
	case !covered:
		s.origin.warn(what + " apply only to the pods that the input isolates; convert again after adding a policy that isolates others")
	}
}

// namespacesNeedingCopies returns the known namespaces in which cluster-wide allow rules may need a NetworkPolicy. The
// list is the same for all sections, because one section's copy isolates pods that another section allows. A namespace
// without policies is on it only if the Baseline tier would deny such rules, or if all its pods are isolated.
func (a *tierAssigner) namespacesNeedingCopies(d policy.Direction, remaining []remainingRules) (out []string) {
	deniable := false
	for i, s := range a.sections {
		namespaces, fixed := s.subject.fixedNamespaces()
		out = append(out, namespaces...)
		deniable = deniable || !fixed && s.direction == d && remaining[i].deniable
	}
	for _, i := range a.isolators[d] {
		out = append(out, i.namespaceNames...)
	}
	for _, namespace := range a.declaredNamespaces {
		isolatesAll := func(i isolator) bool { return i.isWholeNamespacesByName() && i.includesNamespace(namespace) }
		if deniable || slices.ContainsFunc(a.isolators[d], isolatesAll) {
			out = append(out, namespace)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// isolatedSubsets returns selectors for the pods of subject in one namespace that an isolator is certain to isolate. No
// returned selector implies another.
func isolatedSubsets(subject podSelector, namespace string, isolators []isolator) (out []labels.Selector) {
	if !subject.includesNamespace(namespace) {
		return nil
	}
	for _, i := range isolators {
		if !i.includesNamespace(namespace) {
			continue
		}
		subset := intersect(subject.labels, i.labels)
		if !slices.ContainsFunc(out, func(other labels.Selector) bool { return implies(subset, other) }) {
			out = append(slices.DeleteFunc(out, func(other labels.Selector) bool { return implies(other, subset) }), subset)
		}
	}
	return out
}

// emitClusterDefaultDeny emits the default deny of section i, which has no fixed list of namespaces. It emits nothing
// if another section's default deny covers the same pods. The Baseline tier cannot deny ingress from networks, so each
// declared namespace also gets a NetworkPolicy if the section selects all its pods. Narrower sections get no such
// NetworkPolicies, which would multiply the output.
func (a *tierAssigner) emitClusterDefaultDeny(i int, remaining remainingRules) {
	s := a.sections[i]
	for _, j := range slices.Concat(a.index.candidates(i)) {
		if t := a.sections[j]; t.isolates && t.direction == s.direction && t.subject.contains(s.subject) && (j < i || !s.subject.contains(t.subject)) {
			return
		}
	}
	deny := parsedRule{Rule: policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true}, origin: s.origin}
	if s.direction == policy.Egress {
		a.emitClusterPolicies(s, policy.Baseline, baselineDenyPriority, []parsedRule{deny.withExplicitNetworks()})
		return
	}
	a.emitClusterPolicies(s, policy.Baseline, baselineDenyPriority, []parsedRule{deny.withPeers([]policy.Peer{allPods().peer()})})
	if len(remaining.rules) > 0 || !s.subject.isWholeNamespacesByName() {
		return // the NetworkPolicies with the remaining rules, if any, already isolate the pods
	}
	for _, namespace := range a.declaredNamespaces {
		isolated := slices.ContainsFunc(a.isolators[policy.Ingress], func(i isolator) bool {
			return slices.Contains(i.namespaceNames, namespace) && !i.namespaceAssumed && implies(s.subject.labels, i.labels)
		})
		if !isolated && s.subject.includesNamespace(namespace) {
			a.emitNetworkPolicy(s, namespace, s.subject.labels, nil)
		}
	}
}
