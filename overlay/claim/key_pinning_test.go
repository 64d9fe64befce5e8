package claim

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

// withNewKeys returns a node with p's name and UID but different keys, as after a disk loss or in an impersonation
// attempt.
func withNewKeys(p testNode) testNode {
	other := newTestNode("other " + p.name)
	other.name, other.uid = p.name, p.uid
	return other
}

// storeWithPinnedKey returns a Store that has verified the given node's claim through gossip, and has therefore pinned
// the node's signing key.
func storeWithPinnedKey(t *testing.T, a testNode) *Store {
	t.Helper()
	l := NewStore(gossipPort)
	l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(5)))})
	if err := l.Verify(a.gossipMessage(a.sign(a.claim(5))), testTime); err != nil {
		t.Fatal(err)
	}
	return l
}

// TestPinnedKeyIgnoresAnnotationChanges checks that replacing, removing or corrupting the annotation does not change a
// pinned signing key, including after a restart from the cache.
func TestPinnedKeyIgnoresAnnotationChanges(t *testing.T) {
	a := newTestNode("a")
	thief := withNewKeys(a)
	forged := thief.nodeObject(thief.sign(thief.claim(9)))
	absent, tampered := forged, forged
	absent.SigningKey, tampered.SigningKey = "", "'; reboot; '"
	for name, test := range map[string]struct {
		node    Node
		changes int
	}{"another": {forged, 1}, "none": {absent, 0}, "no key": {tampered, 1}} {
		l := storeWithPinnedKey(t, a)
		again := NewStore(gossipPort)
		again.SetNodes(l.WithVerifiedClaims([]Node{a.nodeObject(nil)}))
		for when, l := range map[string]*Store{"live": l, "from disk": again} {
			l.SetNodes([]Node{test.node})
			rejected := l.SetNodes([]Node{test.node}) // a repeated update must not be rejected again
			claims := l.Claims()
			if len(claims) != 1 || claims[0].Epoch != 5 || claims[0].SigningKey != a.signingKey() {
				t.Errorf("%s, %s: claims %+v", name, when, claims)
			}
			if got := l.KeyChanges(); len(got) != test.changes || len(rejected) != 0 {
				t.Errorf("%s, %s: changes %+v, rejected again %v", name, when, got, rejected)
			}
			if err := l.Verify(thief.gossipMessage(thief.sign(thief.claim(10))), testTime); causeOf(err) != BadSignature {
				t.Errorf("%s, %s: the forged claim: got %v, want a bad signature", name, when, err)
			}
			if err := l.Verify(a.gossipMessage(a.sign(a.claim(6))), testTime); err != nil {
				t.Errorf("%s, %s: the genuine claim was rejected: %v", name, when, err)
			}
			l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(7)))})
			if got := l.Claims(); len(l.KeyChanges()) != 0 || got[0].Epoch != 7 {
				t.Errorf("%s, %s: after the annotation was restored: got changes %+v and claims %+v", name, when, l.KeyChanges(), got)
			}
		}
	}
}

// TestAdministratorApprovalReplacesPinnedSigningKey checks that only an Acceptance with the matching UID and key
// replaces the pinned key, and that the new key is then pinned.
func TestAdministratorApprovalReplacesPinnedSigningKey(t *testing.T) {
	a := newTestNode("a")
	next := withNewKeys(a)
	node := next.nodeObject(next.sign(next.claim(1)))
	for name, wrong := range map[string]Acceptance{
		"another key": {UID: a.uid, Key: newTestNode("x").signingKey()},
		"another UID": {UID: "before", Key: next.signingKey()},
		"no key":      {UID: a.uid},
	} {
		l := storeWithPinnedKey(t, a)
		l.SetAcceptedKeys(map[string]Acceptance{"a": wrong})
		l.SetNodes([]Node{node})
		want := []KeyChange{{Node: "a", PinnedKey: a.signingKey(), Acceptance: Acceptance{UID: a.uid, Key: next.signingKey()}}}
		if diff := cmp.Diff(want, l.KeyChanges()); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
	l := storeWithPinnedKey(t, a)
	l.SetAcceptedKeys(map[string]Acceptance{"a": {UID: a.uid, Key: next.signingKey()}, "b": {UID: a.uid, Key: a.signingKey()}})
	l.SetNodes([]Node{node})
	if claims := l.Claims(); len(claims) != 1 || claims[0].Epoch != 1 || claims[0].SigningKey != next.signingKey() || len(l.KeyChanges()) != 0 {
		t.Errorf("got claims %+v and key changes %+v, want the new key and no changes", claims, l.KeyChanges())
	}
	l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(9)))})
	if claims := l.Claims(); claims[0].SigningKey != next.signingKey() || len(l.KeyChanges()) != 1 {
		t.Errorf("back to the old key: claims %+v, changes %+v", claims, l.KeyChanges())
	}
	l.SetNodes([]Node{node}) // the accepted key is already pinned
	if len(l.KeyChanges()) != 0 {
		t.Errorf("got key changes %+v, want none", l.KeyChanges())
	}
}

// TestUnpinnedKeyFollowsAnnotation checks that a signing key that was never used in gossip, and so is not pinned,
// changes with the Node's annotation. This is needed because Nodes keep obsolete keys after Kith is reinstalled. Keys
// from cache files that predate pinning are unpinned too. A Node with a new UID replaces even a pinned key.
func TestUnpinnedKeyFollowsAnnotation(t *testing.T) {
	a := newTestNode("a")
	next := withNewKeys(a)
	l := NewStore(gossipPort)
	l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(9)))})
	l.SetNodes([]Node{next.nodeObject(next.sign(next.claim(1)))})
	if claims := l.Claims(); len(claims) != 1 || claims[0].SigningKey != next.signingKey() || len(l.KeyChanges()) != 0 {
		t.Errorf("got claims %+v and key changes %+v, want the new key and no changes", claims, l.KeyChanges())
	}
	l.SetNodes([]Node{a.nodeObject(nil)})
	reborn := next
	reborn.uid = "reborn"
	pinned := storeWithPinnedKey(t, a)
	pinned.SetNodes([]Node{reborn.nodeObject(reborn.sign(reborn.claim(1)))})
	if claims := pinned.Claims(); len(claims) != 1 || claims[0].SigningKey != next.signingKey() || len(pinned.KeyChanges()) != 0 {
		t.Errorf("another UID: claims %+v, changes %+v", claims, pinned.KeyChanges())
	}
}

// TestSigningKeyCanChangeWhenPinningIsDisabled checks that after DisablePinning, a new key in the annotation replaces a
// key that was pinned in the cache and verified through gossip.
func TestSigningKeyCanChangeWhenPinningIsDisabled(t *testing.T) {
	a := newTestNode("a")
	next := withNewKeys(a)
	kept := storeWithPinnedKey(t, a).WithVerifiedClaims([]Node{a.nodeObject(nil)})
	l := NewStore(gossipPort)
	l.DisablePinning()
	l.SetNodes(kept)
	if err := l.Verify(a.gossipMessage(a.sign(a.claim(6))), testTime); err != nil {
		t.Fatal(err)
	}
	l.SetNodes([]Node{next.nodeObject(next.sign(next.claim(1)))})
	if claims := l.Claims(); len(claims) != 1 || claims[0].SigningKey != next.signingKey() || len(l.KeyChanges()) != 0 {
		t.Errorf("got claims %+v and key changes %+v, want the new key and no changes", claims, l.KeyChanges())
	}
}

func FuzzParseAcceptance(f *testing.F) {
	f.Add("u " + newTestNode("a").signingKey().String())
	f.Add("u")
	f.Fuzz(func(t *testing.T, text string) {
		a, err := ParseAcceptance(text)
		if err != nil {
			return
		}
		if again, err := ParseAcceptance(a.String()); err != nil || again != a {
			t.Errorf("%q: %+v, again %+v (%v)", text, a, again, err)
		}
	})
}
