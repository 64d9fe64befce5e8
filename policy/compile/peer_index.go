package compile

import (
	"fmt"
	"iter"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// peerSet holds the identities that one peer of a policy rule selects. All rules with the same selectors share it, so
// that the selectors are evaluated once per identity.
type peerSet struct {
	name              string
	namespace         string          // the only namespace that the peer selects; if empty, namespaceSelector applies
	namespaceSelector labels.Selector // used if namespace is empty
	podSelector       labels.Selector
	labels            labelVersion
	requiredPodLabel  requiredLabel // a label that the pod selector requires
	members           map[*identity.Identity]struct{}
	refsByChain       map[*policyChain]int
}

// peerIndex keeps the members of all peer sets up to date. Its indexes find the sets that a new identity may belong to,
// and the identities that a new set may contain.
type peerIndex struct {
	byName map[string]*peerSet
	// Sets whose selector requires no pod label are in byNamespace if they are limited to one namespace, and in
	// clusterWide otherwise.
	byNamespace    map[string]map[*peerSet]struct{}
	clusterWide    map[*peerSet]struct{}
	byLabel        labelIndex // sets that require a pod label
	setsByIdentity map[*identity.Identity][]*peerSet
	pending        map[*identity.Identity]struct{} // the identities with pending labels
}

func newPeerIndex() *peerIndex {
	return &peerIndex{
		byName: map[string]*peerSet{}, byNamespace: map[string]map[*peerSet]struct{}{},
		clusterWide: map[*peerSet]struct{}{}, byLabel: newLabelIndex(), setsByIdentity: map[*identity.Identity][]*peerSet{},
		pending: map[*identity.Identity]struct{}{},
	}
}

// selectorKey returns a string that identifies a selector. Unlike String, it distinguishes labels.Everything from
// labels.Nothing.
func selectorKey(s labels.Selector) string {
	if s == nil {
		return "nothing"
	}
	return fmt.Sprintf("%t %s", s.Empty(), s)
}

// acquire returns the peerSet for the selectors of p, creating it if necessary, and registers ch as a user of the set.
// subjectNamespace is the namespace that p selects if it has OwnNamespace.
func (pi *peerIndex) acquire(subjectNamespace string, p policy.Peer, ch *policyChain, t *identity.Table) *peerSet {
	s := &peerSet{namespaceSelector: p.Namespaces, podSelector: p.Pods, labels: ch.labels}
	if p.OwnNamespace {
		s.namespace = subjectNamespace
		s.name = "in " + subjectNamespace + "\n" + selectorKey(p.Pods)
	} else {
		s.name = "any " + selectorKey(p.Namespaces) + "\n" + selectorKey(p.Pods)
	}
	if s.labels == newestLabels {
		s.name = "newest " + s.name
	}
	if known := pi.byName[s.name]; known != nil {
		known.refsByChain[ch]++
		return known
	}
	if s.podSelector != nil {
		s.requiredPodLabel = requiredLabelOf(s.podSelector)
	}
	s.members, s.refsByChain = map[*identity.Identity]struct{}{}, map[*policyChain]int{ch: 1}
	pi.indexSet(s)
	pi.findMembers(s, t)
	return s
}

func (pi *peerIndex) indexSet(s *peerSet) {
	pi.byName[s.name] = s
	switch {
	case s.requiredPodLabel.key != "":
		pi.byLabel.addPeerSet(s)
	case s.namespace == "":
		pi.clusterWide[s] = struct{}{}
	default:
		insertInto(pi.byNamespace, s.namespace, s)
	}
}

// findMembers adds the matching identities to a new set. To save work, it evaluates only the identities that have the
// set's required label or, if the set requires no label, the identities in the selected namespaces.
func (pi *peerIndex) findMembers(s *peerSet, t *identity.Table) {
	for id := range pi.pending { // the indexes have only the confirmed labels
		pi.addIfSelected(s, id)
	}
	if s.requiredPodLabel.key != "" {
		for id := range pi.byLabel.identitiesWith(s.requiredPodLabel, t) {
			pi.addIfSelected(s, id)
		}
		return
	}
	for name, nsLabels := range t.Namespaces() {
		if s.namespace == name || s.namespace == "" && selectorMatches(s.namespaceSelector, nsLabels) {
			for id := range t.IdentitiesIn(name) {
				pi.addIfSelected(s, id)
			}
		}
	}
}

// addIfSelected adds an identity to a set if the set's selectors match it.
func (pi *peerIndex) addIfSelected(s *peerSet, id *identity.Identity) {
	if _, isMember := s.members[id]; !isMember && s.selects(s.labels.of(id)) {
		pi.addMember(s, id)
	}
}

func (s *peerSet) selects(id *identity.Identity) bool {
	if s.namespace != "" && s.namespace != id.Namespace() || !selectorMatches(s.podSelector, id.Labels()) {
		return false
	}
	return s.namespace != "" || selectorMatches(s.namespaceSelector, id.NamespaceLabels())
}

func selectorMatches(s labels.Selector, l labels.Labels) bool { return s != nil && s.Matches(l) }

func (pi *peerIndex) addMember(s *peerSet, id *identity.Identity) {
	s.members[id] = struct{}{}
	pi.setsByIdentity[id] = append(pi.setsByIdentity[id], s)
}

// release drops one of a chain's references to a set, and deletes the set once no chain uses it.
func (pi *peerIndex) release(s *peerSet, ch *policyChain) {
	if s.refsByChain[ch]--; s.refsByChain[ch] > 0 {
		return
	}
	delete(s.refsByChain, ch)
	if len(s.refsByChain) > 0 {
		return
	}
	delete(pi.byName, s.name)
	switch {
	case s.requiredPodLabel.key != "":
		pi.byLabel.removePeerSet(s)
	case s.namespace == "":
		delete(pi.clusterWide, s)
	default:
		removeFrom(pi.byNamespace, s.namespace, s)
	}
	for id := range s.members {
		pi.removeSetFromIdentityIndex(s, id)
	}
}

func (pi *peerIndex) removeSetFromIdentityIndex(s *peerSet, id *identity.Identity) {
	sets := pi.setsByIdentity[id]
	for i := range sets {
		if sets[i] == s {
			sets[i] = sets[len(sets)-1]
			sets[len(sets)-1] = nil
			sets = sets[:len(sets)-1]
			break
		}
	}
	if len(sets) == 0 {
		delete(pi.setsByIdentity, id)
		return
	}
	pi.setsByIdentity[id] = sets
}

// addIdentity adds a new identity to all sets that select it.
func (pi *peerIndex) addIdentity(id *identity.Identity) {
	pi.byLabel.addIdentity(id)
	if id.Newest() != id {
		pi.pending[id] = struct{}{}
	}
	for _, version := range bothVersions(id) {
		for s := range pi.candidateSets(version) {
			pi.addIfSelected(s, id)
		}
	}
}

// candidateSets yields each set that may select an identity, once.
func (pi *peerIndex) candidateSets(id *identity.Identity) iter.Seq[*peerSet] {
	return func(yield func(*peerSet) bool) {
		for _, sets := range []map[*peerSet]struct{}{pi.byNamespace[id.Namespace()], pi.clusterWide} {
			for s := range sets {
				if !yield(s) {
					return
				}
			}
		}
		for _, s := range pi.byLabel.peerSetsFor(id) {
			if !yield(s) {
				return
			}
		}
	}
}

// removeIdentity removes an identity from all sets.
func (pi *peerIndex) removeIdentity(id *identity.Identity) {
	pi.byLabel.removeIdentity(id)
	delete(pi.pending, id)
	for _, s := range pi.setsByIdentity[id] {
		delete(s.members, id)
	}
	delete(pi.setsByIdentity, id)
}

// chainsSelecting returns the chains with a rule that selects the identity.
func (pi *peerIndex) chainsSelecting(id *identity.Identity) map[*policyChain]struct{} {
	out := map[*policyChain]struct{}{}
	for _, s := range pi.setsByIdentity[id] {
		for ch := range s.refsByChain {
			out[ch] = struct{}{}
		}
	}
	return out
}

func (pi *peerIndex) releaseAll(sets []*peerSet, ch *policyChain) {
	for _, s := range sets {
		pi.release(s, ch)
	}
}
