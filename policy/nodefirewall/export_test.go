package nodefirewall

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"
)

// Contains reports whether a node with the given labels is in the set.
func (s NodeSet) Contains(nodeLabels labels.Set) bool {
	return !slices.ContainsFunc(s, func(c nodeCondition) bool {
		return c.matches != slices.ContainsFunc(c.selectors, func(selector labels.Selector) bool { return selector.Matches(nodeLabels) })
	})
}
