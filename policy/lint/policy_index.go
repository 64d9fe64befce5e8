package lint

import (
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// policyIndex finds the policies of one list that may select a pod.
type policyIndex struct {
	all         []policy.Policy
	bySubject   labelindex.Selectors
	byNamespace map[string][]int
}

func newPolicyIndex() *policyIndex {
	return &policyIndex{bySubject: labelindex.Selectors{}, byNamespace: map[string][]int{}}
}

func (x *policyIndex) add(p policy.Policy) {
	x.bySubject.Add(len(x.all), p.Namespace, p.Subject)
	x.byNamespace[p.Namespace] = append(x.byNamespace[p.Namespace], len(x.all))
	x.all = append(x.all, p)
}

// matching returns the candidates for a pod's known labels.
func (x *policyIndex) matching(p pod) []policy.Policy {
	if len(x.all) == 0 {
		return nil
	}
	return itemsAt(x.all, x.bySubject.Candidates(p.Namespace, p.Labels))
}

// possible is like matching, but allows for the unknown labels of a synthetic pod. It needs a list of NetworkPolicies.
func (x *policyIndex) possible(p pod) []policy.Policy {
	if p.isSynthetic() {
		return itemsAt(x.all, x.byNamespace[p.Namespace])
	}
	return x.matching(p)
}

func itemsAt[T any](items []T, indexes []int) []T {
	chosen := make([]T, len(indexes))
	for i, at := range indexes {
		chosen[i] = items[at]
	}
	return chosen
}
