package compile

import (
	"iter"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// subjectIndex holds the names of policies by a label that their subjects must have, so that a pod need not meet each policy of its
// namespace.
type subjectIndex map[subjectLabel][]string

// subjectLabel is a label in the namespace of a policy, which is "" for the cluster's. Without a key it stands for any pod.
type subjectLabel struct{ namespace, key, value string }

// mostSubjectLabels bounds the memory of one policy in the index: one that allows more values meets each pod.
const mostSubjectLabels = 8

// subjectLabels returns the labels of which each subject of a policy has exactly one.
func subjectLabels(p policy.Policy) []subjectLabel {
	var d demand
	if p.Subject != nil {
		d = demandOf(p.Subject)
	}
	if d.key == "" || len(d.values) > mostSubjectLabels {
		return []subjectLabel{{namespace: p.Namespace}}
	}
	all := make([]subjectLabel, len(d.values))
	for i, value := range d.values {
		all[i] = subjectLabel{p.Namespace, d.key, value}
	}
	return all
}

func (x subjectIndex) put(p policy.Policy) {
	for _, l := range subjectLabels(p) {
		at, _ := slices.BinarySearch(x[l], p.Name)
		x[l] = slices.Insert(x[l], at, p.Name)
	}
}

// delete takes a policy out, as it was put.
func (x subjectIndex) delete(p policy.Policy) {
	for _, l := range subjectLabels(p) {
		if at, found := slices.BinarySearch(x[l], p.Name); found {
			x[l] = slices.Delete(x[l], at, at+1)
		}
		if len(x[l]) == 0 {
			delete(x, l)
		}
	}
}

// policiesOf returns the enforced policies of a namespace that select a pod, whatever their terms are, in no order.
func (c *Compiler) policiesOf(namespace string, subject *identity.Identity) iter.Seq[policy.Policy] {
	return func(yield func(policy.Policy) bool) {
		under := func(l subjectLabel) bool {
			for _, name := range c.subjects[l] {
				p := c.policies[policy.Name{Namespace: namespace, Name: name}]
				if p.Selects(subject.Namespace(), subject.NamespaceLabels(), subject.Labels()) && !yield(p) {
					return false
				}
			}
			return true
		}
		for key, value := range subject.Labels().All() {
			if key != "" && !under(subjectLabel{namespace, key, value}) {
				return
			}
		}
		under(subjectLabel{namespace: namespace})
	}
}
