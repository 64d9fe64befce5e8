package suggest

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// selectorIndex holds items with a pod selector, such as policies or Services. The zero value is empty.
type selectorIndex[T any] struct {
	items     []T
	selectors labelindex.Selectors
}

// policyIndex holds policies by their subjects. policy.Decide needs only the candidates for a flow's pods.
type policyIndex = selectorIndex[policy.Policy]

func indexPolicies(all []policy.Policy) *policyIndex {
	return &policyIndex{slices.Clone(all), labelindex.Subjects(all)}
}

func (x *selectorIndex[T]) add(namespace string, selector labels.Selector, item T) {
	if x.selectors == nil {
		x.selectors = labelindex.Selectors{}
	}
	x.selectors.Add(len(x.items), namespace, selector)
	x.items = append(x.items, item)
}

// candidates returns a new slice with at least the items that select one of the pods, in the order of their addition.
func (x *selectorIndex[T]) candidates(pods ...identity.Pod) []T {
	var found []int
	for _, p := range pods {
		found = append(found, x.selectors.Candidates(p.Namespace, p.Labels)...)
	}
	slices.Sort(found)
	return itemsAt(x.items, slices.Compact(found))
}

func itemsAt[T any](all []T, positions []int) []T {
	items := make([]T, len(positions))
	for n, position := range positions {
		items[n] = all[position]
	}
	return items
}

// indexWorkloads numbers the labeledPods by the position of their workload.
func indexWorkloads(all []*workload) labelindex.Pods {
	index := labelindex.Pods{}
	for n, w := range all {
		for _, p := range w.labeledPods {
			index.Add(n, w.namespace, p.Labels)
		}
	}
	return index
}
