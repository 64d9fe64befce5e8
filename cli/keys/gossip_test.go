package keys

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// fakeCluster is a keyringStore whose nodes load the Secret with a delay, one node per poll. Once callsLeft is used up,
// every call fails, which simulates an interrupted command.
type fakeCluster struct {
	t         *testing.T
	ring      gossipKeyring
	nodes     map[string][]string
	callsLeft int
}

var errInterrupted = errors.New("interrupted")

func (f *fakeCluster) countCall() error {
	f.callsLeft--
	if f.callsLeft < 0 {
		return errInterrupted
	}
	return nil
}

func (f *fakeCluster) load(context.Context) (gossipKeyring, error) { return f.ring, f.countCall() }

func (f *fakeCluster) save(_ context.Context, ring gossipKeyring) error {
	if err := f.countCall(); err != nil {
		return err
	}
	f.ring = ring
	return nil
}

// nodeFingerprints returns each node's keys, and then lets one node load the current Secret. It fails the test if any
// node cannot decrypt another node's gossip.
func (f *fakeCluster) nodeFingerprints(context.Context) (map[string][]string, error) {
	var want []string
	for _, key := range f.ring.keys {
		want = append(want, fingerprint(key))
	}
	out := map[string][]string{}
	for node, keys := range f.nodes {
		out[node] = keys
	}
	for _, node := range []string{"n1", "n2", "n3"} {
		if !slices.Equal(f.nodes[node], want) {
			f.nodes[node] = want
			break
		}
	}
	for from, sends := range f.nodes {
		for to, accepts := range f.nodes {
			if !slices.Contains(accepts, sends[0]) {
				f.t.Errorf("%s cannot decrypt gossip from %s", to, from)
			}
		}
	}
	return out, f.countCall()
}

// TestGossipRotationResumesAfterAnyInterruption checks that a rotation interrupted after any call resumes and ends with
// a single new key, and that all nodes can decrypt each other's gossip throughout.
func TestGossipRotationResumesAfterAnyInterruption(t *testing.T) {
	old := generateKey()
	for calls := range 40 {
		f := &fakeCluster{t: t, ring: gossipKeyring{keys: []string{old}}, nodes: map[string][]string{}, callsLeft: calls}
		for _, node := range []string{"n1", "n2", "n3"} {
			f.nodes[node] = []string{fingerprint(old)}
		}
		r := gossipRotation{keyringStore: f, out: io.Discard, pollInterval: time.Microsecond}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
		err := r.run(ctx)
		cancel()
		if err != nil {
			f.callsLeft = 1000
			// The interrupted run may have completed the rotation despite its error. Resume only if the Secret shows
			// otherwise, because another run would start a new rotation.
			if f.ring.newFingerprint != "" || f.ring.keys[0] == old {
				err = r.run(t.Context())
			} else {
				err = nil
			}
		}
		if err != nil || len(f.ring.keys) != 1 || f.ring.keys[0] == old || f.ring.newFingerprint != "" {
			t.Fatalf("interrupted after %d calls: got error %v, %d keys and new fingerprint %q; want one new key", calls, err, len(f.ring.keys), f.ring.newFingerprint)
		}
	}
}

func TestGossipRotationRejectsInconsistentSecret(t *testing.T) {
	a, b := generateKey(), generateKey()
	for _, ring := range []gossipKeyring{{}, {keys: []string{a, b}}, {keys: []string{a}, newFingerprint: fingerprint(b)}} {
		if _, _, err := ring.nextStep(generateKey); err == nil || !strings.Contains(err.Error(), "secret kith-gossip ") {
			t.Errorf("%d keys, new fingerprint %q: got %v, want an error about the Secret", len(ring.keys), ring.newFingerprint, err)
		}
	}
}

func TestSetKeyringWritesKeysAndAnnotation(t *testing.T) {
	secret := &corev1.Secret{}
	setKeyring(secret, gossipKeyring{keys: []string{"a", "b"}, newFingerprint: "x"})
	if got := fmt.Sprintf("%q %v", secret.Data[gossipKeysField], secret.Annotations); got != `"a\nb\n" map[kith.network/rotate-to:x]` {
		t.Error(got)
	}
	setKeyring(secret, gossipKeyring{keys: []string{"b"}})
	if got := fmt.Sprintf("%q %v", secret.Data[gossipKeysField], secret.Annotations); got != `"b\n" map[]` {
		t.Error(got)
	}
}
