package manifest

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// priorityConflicts returns the pairs of ClusterNetworkPolicies that have the same tier and priority, select a common
// pod, and have different actions in one direction. The API leaves their order to the implementation.
func (o *objectSet) priorityConflicts() []string {
	var pairs []string
	namespaces := map[string]identity.Namespace{}
	for _, ns := range o.cluster.Namespaces {
		namespaces[ns.Name] = ns
	}
	all := slices.Clone(o.cluster.Policies)
	slices.SortFunc(all, policy.Policy.Compare)
	for i, p := range all {
		for _, q := range all[i+1:] {
			if p.Tier == policy.NetworkPolicy || q.Tier != p.Tier || q.Priority != p.Priority {
				break
			}
			if haveDifferentActions(p, q) && slices.ContainsFunc(o.cluster.Pods, func(pod identity.Pod) bool {
				ns := namespaces[pod.Namespace]
				return selectsPod(p, ns, pod) && selectsPod(q, ns, pod)
			}) {
				pairs = append(pairs, p.Name+" and "+q.Name)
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
		a, b := p.In(d), q.In(d)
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
