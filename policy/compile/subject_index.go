package compile

import (
	"iter"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// subjectIndex maps a pod label to the names of the policies whose pod selector requires that label, so that a pod need
// not be matched against every policy of its namespace.
type subjectIndex map[subjectLabel][]string

// subjectLabel is a key of subjectIndex: a pod label, qualified by the policy's namespace ("" for a
// ClusterNetworkPolicy). Policies that require no particular label are indexed under an empty label key.
type subjectLabel struct{ namespace, key, value string }

// maxSubjectLabels limits the index entries of one policy. A policy whose selector allows more values is matched
// against every pod.
const maxSubjectLabels = 8

// subjectLabels returns the index keys of a policy. Each pod that the policy selects matches exactly one of them.
func subjectLabels(p policy.Policy) []subjectLabel {
	var d requiredLabel
	if p.Subject != nil {
		d = requiredLabelOf(p.Subject)
	}
	if d.key == "" || len(d.values) > maxSubjectLabels {
		return []subjectLabel{{namespace: p.Namespace}}
	}
	all := make([]subjectLabel, len(d.values))
	for i, value := range d.values {
		all[i] = subjectLabel{p.Namespace, d.key, value}
	}
	return all
}

func (i subjectIndex) put(p policy.Policy) {
	for _, l := range subjectLabels(p) {
		at, _ := slices.BinarySearch(i[l], p.Name)
		i[l] = slices.Insert(i[l], at, p.Name)
	}
}

// delete removes a policy from the index. p must be the version that was passed to put.
func (i subjectIndex) delete(p policy.Policy) {
	for _, l := range subjectLabels(p) {
		if at, found := slices.BinarySearch(i[l], p.Name); found {
			i[l] = slices.Delete(i[l], at, at+1)
		}
		if len(i[l]) == 0 {
			delete(i, l)
		}
	}
}

// policiesSelecting yields the enforced policies of a namespace that select a pod, in no particular order and
// regardless of their enforcement windows.
func (s *policyStore) policiesSelecting(namespace string, subject *identity.Identity) iter.Seq[policy.Policy] {
	return func(yield func(policy.Policy) bool) {
		yieldIndexed := func(l subjectLabel) bool {
			for _, name := range s.subjects[l] {
				p := s.enforced[policy.Name{Namespace: namespace, Name: name}]
				if p.Selects(subject.Namespace(), subject.NamespaceLabels(), subject.Labels()) && !yield(p) {
					return false
				}
			}
			return true
		}
		for key, value := range subject.Labels().All() {
			if key != "" && !yieldIndexed(subjectLabel{namespace, key, value}) {
				return
			}
		}
		yieldIndexed(subjectLabel{namespace: namespace})
	}
}
