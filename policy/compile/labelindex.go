package compile

import (
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
)

// requiredLabel is a label key that every object matching a selector must have, with one of the values. The zero value
// requires nothing.
type demand struct {
	key    string
	values []string
}

// requiredLabelOf returns the selector's equality or "in" requirement with the fewest values.
func demandOf(s labels.Selector) demand {
	var best demand
	requirements, _ := s.Requirements()
	for _, r := range requirements {
		switch r.Operator() {
		case selection.In, selection.Equals, selection.DoubleEquals:
			if values := r.Values().UnsortedList(); best.key == "" || len(values) < len(best.values) {
				best = demand{r.Key(), values}
			}
		}
	}
	return best
}

// labelIndex finds the identities that have a label, and the peer sets that require one, so that not every selector has
// to be evaluated for every identity. It indexes only label keys that some peer set requires.
type labelIndex struct {
	identities map[string]map[string]map[*identity.Identity]struct{} // keyed by label key and value
	sets       map[string]map[string]map[*peerSet]struct{}           // keyed by required label key and value
}

func newLabelIndex() labelIndex {
	return labelIndex{
		identities: map[string]map[string]map[*identity.Identity]struct{}{},
		sets:       map[string]map[string]map[*peerSet]struct{}{},
	}
}

// identitiesWith returns the identities that have the required label. It indexes the label key on first use.
func (x *labelIndex) meeting(d demand, t *identity.Table) map[*identity.Identity]struct{} {
	byValue := x.identities[d.key]
	if byValue == nil {
		byValue = map[string]map[*identity.Identity]struct{}{}
		x.identities[d.key] = byValue
		for id := range t.Identities() {
			x.note(d.key, id)
		}
	}
	if len(d.values) == 1 {
		return byValue[d.values[0]]
	}
	all := map[*identity.Identity]struct{}{}
	for _, v := range d.values {
		for id := range byValue[v] {
			all[id] = struct{}{}
		}
	}
	return all
}

// indexIdentity indexes an identity under the given label key, if it has that label.
func (x *labelIndex) note(key string, id *identity.Identity) {
	if value, ok := id.Labels().Lookup(key); ok {
		insert(x.identities[key], value, id)
	}
}

// addIdentity indexes a new identity under all label keys that peer sets require.
func (x *labelIndex) appear(id *identity.Identity) {
	for key := range x.identities {
		x.note(key, id)
	}
}

// removeIdentity removes an identity from the index.
func (x *labelIndex) disappear(id *identity.Identity) {
	for key, byValue := range x.identities {
		if value, ok := id.Labels().Lookup(key); ok {
			remove(byValue, value, id)
		}
	}
}

// addPeerSet indexes a peer set under the label that it requires.
func (x *labelIndex) enter(s *peerSet) {
	if x.sets[s.demand.key] == nil {
		x.sets[s.demand.key] = map[string]map[*peerSet]struct{}{}
	}
	for _, v := range s.demand.values {
		insert(x.sets[s.demand.key], v, s)
	}
}

// removePeerSet removes a peer set from the index. If no other set requires its label key, the identities indexed under
// that key are removed too.
func (x *labelIndex) leave(s *peerSet) {
	for _, v := range s.demand.values {
		remove(x.sets[s.demand.key], v, s)
	}
	if len(x.sets[s.demand.key]) == 0 {
		delete(x.sets, s.demand.key)
		delete(x.identities, s.demand.key)
	}
}

// peerSetsFor returns the peer sets whose required label the identity has.
func (x *labelIndex) demanding(id *identity.Identity) []*peerSet {
	var out []*peerSet
	for key, byValue := range x.sets {
		if value, ok := id.Labels().Lookup(key); ok {
			for s := range byValue[value] {
				out = append(out, s)
			}
		}
	}
	return out
}

func insert[T comparable](m map[string]map[T]struct{}, key string, v T) {
	if m[key] == nil {
		m[key] = map[T]struct{}{}
	}
	m[key][v] = struct{}{}
}

func remove[T comparable](m map[string]map[T]struct{}, key string, v T) {
	delete(m[key], v)
	if len(m[key]) == 0 {
		delete(m, key)
	}
}
