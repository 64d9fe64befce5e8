// Package labelindex narrows down which pods a selector may match, and which selectors may match a pod.
//
// The caller numbers its pods or selectors. A lookup returns candidates in ascending order, which the caller must still
// compare. Invariant: the candidates include every match.
//
// Out of scope: removing entries, and selectors for namespaces.
package labelindex

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// label is a pod label in a namespace. The empty key represents any labels.
type label struct{ namespace, key, value string }

type index map[label][]int

// Pods indexes pods by their labels.
type Pods index

// Add adds pod number n.
func (x Pods) Add(n int, namespace string, podLabels map[string]string) {
	index(x).add(n, labelsOf(namespace, podLabels))
}

// Candidates returns the pods of a namespace that s may match.
func (x Pods) Candidates(namespace string, s labels.Selector) []int {
	return index(x).union(index(x).rarestRequirement(namespace, s))
}

// Selectors indexes selectors by one label that each requires.
type Selectors index

// Add adds selector number n, for the pods of one namespace, or of any namespace if that is empty.
func (x Selectors) Add(n int, namespace string, s labels.Selector) {
	index(x).add(n, index(x).rarestRequirement(namespace, s))
}

// Candidates returns the selectors that may match a pod.
func (x Selectors) Candidates(namespace string, podLabels map[string]string) []int {
	return index(x).union(append(labelsOf(namespace, podLabels), labelsOf("", podLabels)...))
}

// Subjects indexes the policies by the pods that they select.
func Subjects(policies []policy.Policy) Selectors {
	x := Selectors{}
	for i, p := range policies {
		x.Add(i, p.Namespace, p.Subject)
	}
	return x
}

// SelectAny reports for each of c.Policies whether it selects one of c.Pods.
func SelectAny(c policy.Cluster) []bool {
	namespaces := map[string]identity.Labels{}
	for _, ns := range c.Namespaces {
		namespaces[ns.Name] = ns.LabelSet()
	}
	subjects, selects := Subjects(c.Policies), make([]bool, len(c.Policies))
	for _, p := range c.Pods {
		for _, i := range subjects.Candidates(p.Namespace, p.Labels) {
			selects[i] = selects[i] || c.Policies[i].Selects(p.Namespace, namespaces[p.Namespace], labels.Set(p.Labels))
		}
	}
	return selects
}

func labelsOf(namespace string, podLabels map[string]string) []label {
	all := append(make([]label, 0, len(podLabels)+1), label{namespace: namespace})
	for key, value := range podLabels {
		all = append(all, label{namespace, key, value})
	}
	return all
}

// rarestRequirement returns labels of which each pod that s matches has one. It prefers those with the fewest entries.
func (x index) rarestRequirement(namespace string, s labels.Selector) []label {
	rarest, fewest := []label{{namespace: namespace}}, -1
	if s == nil {
		return rarest
	}
	requirements, _ := s.Requirements()
	for _, r := range requirements {
		if op := r.Operator(); op != selection.In && op != selection.Equals && op != selection.DoubleEquals {
			continue
		}
		var accepted []label
		entries := 0
		for _, value := range r.ValuesUnsorted() {
			l := label{namespace, r.Key(), value}
			accepted, entries = append(accepted, l), entries+len(x[l])
		}
		if fewest < 0 || entries < fewest {
			rarest, fewest = accepted, entries
		}
	}
	return rarest
}

func (x index) add(n int, under []label) {
	for _, l := range under {
		x[l] = append(x[l], n)
	}
}

func (x index) union(of []label) (all []int) {
	for _, l := range of {
		all = append(all, x[l]...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}
