package claim

import (
	"errors"
	"slices"
	"strings"
)

// Acceptance is an administrator's approval for the node with this UID to replace its signing key with Key. It is
// required once the old key is pinned, which happens when that key first authenticates the node in gossip.
type Acceptance struct {
	UID string
	Key SigningKey
}

// ParseAcceptance parses a Node UID and a base64 signing key, separated by white space.
func ParseAcceptance(text string) (Acceptance, error) {
	words := strings.Fields(text)
	if len(words) != 2 {
		return Acceptance{}, errors.New("parse accepted signing key: want the Node's UID and the key")
	}
	key, err := parseSigningKey(words[1])
	return Acceptance{UID: words[0], Key: key}, err
}

// String formats a in the form that ParseAcceptance parses.
func (a Acceptance) String() string { return a.UID + " " + a.Key.String() }

// DisablePinning disables signing key pinning, so that the Store always uses the key in each Node's annotation. Call it
// before the first SetNodes.
func (s *Store) DisablePinning() { s.pinningDisabled = true }

// SetAcceptedKeys replaces the set of administrator-approved signing key changes, keyed by node name. The approvals
// take effect at the next SetNodes.
func (s *Store) SetAcceptedKeys(all map[string]Acceptance) { s.acceptances = all }

// isKeyAccepted reports whether an administrator has accepted the signing key in n's annotation.
func (s *Store) isKeyAccepted(n *Node) bool {
	a, ok := s.acceptances[n.Name]
	return ok && a.UID == n.UID && a.Key.String() == n.SigningKey
}

// keepPinnedKey handles a Node whose signing key is pinned. It records in state whether n's annotation has a different
// key, and returns a rejection the first time that it sees each different key. A missing annotation is not an error,
// because the node's agent restores it.
func (s *Store) keepPinnedKey(state *nodeState, n *Node) error {
	previous := state.unacceptedKey
	state.unacceptedKey = ""
	if n.SigningKey == state.keyAnnotation || n.SigningKey == "" {
		return nil
	}
	if state.unacceptedKey = n.SigningKey; state.unacceptedKey == previous {
		return nil
	}
	return s.reject(n.Name, SigningKeyChanged, "annotation %s changed under the same UID", SigningKeyAnnotation)
}

// KeyChange describes a Node whose signing key annotation differs from the pinned key. PinnedKey is the pinned key. The
// embedded Key is the annotation's key, or zero if the annotation is not a valid key.
type KeyChange struct {
	Node      string
	PinnedKey SigningKey
	Acceptance
}

// KeyChanges returns the signing key changes that no administrator has accepted, sorted by node name.
func (s *Store) KeyChanges() []KeyChange {
	var out []KeyChange
	for name, a := range s.nodes {
		if a.unacceptedKey == "" {
			continue
		}
		key, err := parseSigningKey(a.unacceptedKey)
		if err != nil {
			key = SigningKey{}
		}
		out = append(out, KeyChange{Node: name, PinnedKey: a.key, Acceptance: Acceptance{UID: a.uid, Key: key}})
	}
	slices.SortFunc(out, func(a, b KeyChange) int { return strings.Compare(a.Node, b.Node) })
	return out
}
