package compile

import (
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
)

// requiredLabel is a label key and its allowed values. An object can match the selector that it was derived from only
// if the object has this key with one of the values. The zero value requires nothing.
type requiredLabel struct {
	key    string
	values []string
}

// requiredLabelOf returns the selector's equality or "in" requirement with the fewest values.
func requiredLabelOf(s labels.Selector) requiredLabel {
	var best requiredLabel
	requirements, _ := s.Requirements()
	for _, r := range requirements {
		switch r.Operator() {
		case selection.In, selection.Equals, selection.DoubleEquals:
			if values := r.Values().UnsortedList(); best.key == "" || len(values) < len(best.values) {
				best = requiredLabel{r.Key(), values}
			}
		}
	}
	return best
}

// labelIndex avoids evaluating every selector against every identity. It looks up identities by their labels, and peer
// sets by the label that their selector requires. Only label keys that some peer set requires are indexed.
type labelIndex struct {
	identities map[string]map[string]map[*identity.Identity]struct{} // keyed by label key and value
	peerSets   map[string]map[string]map[*peerSet]struct{}           // keyed by required label key and value
}

func newLabelIndex() labelIndex {
	return labelIndex{
		identities: map[string]map[string]map[*identity.Identity]struct{}{},
		peerSets:   map[string]map[string]map[*peerSet]struct{}{},
	}
}

// identitiesWith returns the identities that have the required label. It indexes the label key on first use.
func (i *labelIndex) identitiesWith(d requiredLabel, t *identity.Table) map[*identity.Identity]struct{} {
	byValue := i.identities[d.key]
	if byValue == nil {
		byValue = map[string]map[*identity.Identity]struct{}{}
		i.identities[d.key] = byValue
		for id := range t.Identities() {
			i.indexIdentity(d.key, id)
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
func (i *labelIndex) indexIdentity(key string, id *identity.Identity) {
	if value, ok := id.Labels().Lookup(key); ok {
		insertInto(i.identities[key], value, id)
	}
}

// addIdentity indexes a new identity under all label keys that peer sets require.
func (i *labelIndex) addIdentity(id *identity.Identity) {
	for key := range i.identities {
		i.indexIdentity(key, id)
	}
}

// removeIdentity removes an identity from the index.
func (i *labelIndex) removeIdentity(id *identity.Identity) {
	for key, byValue := range i.identities {
		if value, ok := id.Labels().Lookup(key); ok {
			removeFrom(byValue, value, id)
		}
	}
}

// addPeerSet indexes a peer set under the label that it requires.
func (i *labelIndex) addPeerSet(s *peerSet) {
	if i.peerSets[s.requiredPodLabel.key] == nil {
		i.peerSets[s.requiredPodLabel.key] = map[string]map[*peerSet]struct{}{}
	}
	for _, v := range s.requiredPodLabel.values {
		insertInto(i.peerSets[s.requiredPodLabel.key], v, s)
	}
}

// removePeerSet removes a peer set from the index. If no other set requires its label key, the identities indexed under
// that key are removed too.
func (i *labelIndex) removePeerSet(s *peerSet) {
	for _, v := range s.requiredPodLabel.values {
		removeFrom(i.peerSets[s.requiredPodLabel.key], v, s)
	}
	if len(i.peerSets[s.requiredPodLabel.key]) == 0 {
		delete(i.peerSets, s.requiredPodLabel.key)
		delete(i.identities, s.requiredPodLabel.key)
	}
}

// peerSetsFor returns the peer sets whose required label the identity has.
func (i *labelIndex) peerSetsFor(id *identity.Identity) []*peerSet {
	var out []*peerSet
	for key, byValue := range i.peerSets {
		if value, ok := id.Labels().Lookup(key); ok {
			for s := range byValue[value] {
				out = append(out, s)
			}
		}
	}
	return out
}

func insertInto[T comparable](m map[string]map[T]struct{}, key string, v T) {
	if m[key] == nil {
		m[key] = map[T]struct{}{}
	}
	m[key][v] = struct{}{}
}

func removeFrom[T comparable](m map[string]map[T]struct{}, key string, v T) {
	delete(m[key], v)
	if len(m[key]) == 0 {
		delete(m, key)
	}
}
