package lint

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

func (l *linter) checkPriorities() {
	for _, pair := range priorityConflicts(l.Cluster) {
		l.add(Finding{
			Code: PriorityConflict, Location: l.locate(pair[1], "spec.priority"), key: pair[0].Name,
			Message: "has the tier and priority of " + pair[0].Name + ", and a different action for a pod, so the API leaves their order undefined",
			Advice:  "give a lower priority value to the policy that should decide",
		}, l.locate(pair[0], "").Object)
	}
}

// priorityConflicts returns the pairs of ClusterNetworkPolicies that have the same tier and priority, select a common
// pod, and have different actions in one direction. The API leaves their order to the implementation.
func priorityConflicts(c policy.Cluster) (pairs [][2]policy.Policy) {
	namespaces := map[string]identity.Namespace{}
	for _, ns := range c.Namespaces {
		namespaces[ns.Name] = ns
	}
	all := slices.Clone(c.Policies)
	slices.SortFunc(all, policy.Policy.Compare)
	for i, p := range all {
		for _, q := range all[i+1:] {
			if p.Tier == policy.NetworkPolicy || q.Tier != p.Tier || q.Priority != p.Priority {
				break
			}
			if haveDifferentActions(p, q) && slices.ContainsFunc(c.Pods, func(pod identity.Pod) bool {
				ns := namespaces[pod.Namespace]
				ns.Name = pod.Namespace // the Namespace may have no manifest
				return selectsPod(p, ns, pod) && selectsPod(q, ns, pod)
			}) {
				pairs = append(pairs, [2]policy.Policy{p, q})
			}
		}
	}
	return pairs
}

func selectsPod(p policy.Policy, ns identity.Namespace, pod identity.Pod) bool {
	return p.Selects(ns.Name, ns.LabelSet(), labels.Set(pod.Labels))
}

// haveDifferentActions reports whether p and q have rules with different actions for the same direction.
func haveDifferentActions(p, q policy.Policy) bool {
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		a, b := p.RulesFor(d), q.RulesFor(d)
		if a == nil || b == nil {
			continue
		}
		for _, x := range *a {
			if slices.ContainsFunc(*b, func(y policy.Rule) bool { return x.Action != y.Action }) {
				return true
			}
		}
	}
	return false
}
