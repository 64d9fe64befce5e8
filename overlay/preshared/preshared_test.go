package preshared

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

var testTime = time.Unix(1_000_000, 0)

// testNode is a node with its keys and negotiation state.
type testNode struct {
	*Negotiator
	signingKey ed25519.PrivateKey
	keys       [claim.Lanes]claim.Key
	inUse      [claim.Lanes]bool
}

func newTestNode(name string) *testNode {
	p := &testNode{signingKey: ed25519.NewKeyFromSeed(bytes.Repeat([]byte(name), ed25519.SeedSize)[:ed25519.SeedSize])}
	p.keys = [claim.Lanes]claim.Key{{name[0], 1}, {name[0], 2}}
	p.Negotiator = New(p.newSelf(name), nil)
	return p
}

func (n *testNode) newSelf(name string) Self {
	sign := func(message []byte) claim.Signature { return claim.Signature(ed25519.Sign(n.signingKey, message)) }
	return Self{Name: name, UID: "uid-" + name, Sign: sign, Enabled: true}
}

// peerInfoFor returns the description of node o that n uses for negotiating with it.
func (n *testNode) peerInfoFor(peer *testNode) Peer {
	return Peer{
		Name: peer.Negotiator.self.Name, UID: peer.Negotiator.self.UID, SigningKey: claim.SigningKey(peer.signingKey.Public().(ed25519.PublicKey)),
		LocalKeys: n.keys, RemoteKeys: peer.keys, InUse: n.inUse,
	}
}

func (n *testNode) mustRequest(t *testing.T, peer *testNode, lane int, at time.Time) []byte {
	t.Helper()
	m, err := n.Request(n.peerInfoFor(peer), lane, at)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (n *testNode) mustReceive(t *testing.T, peer *testNode, m []byte) []byte {
	t.Helper()
	reply, err := n.Handle(m, n.peerInfoFor(peer), testTime)
	if err != nil && reply == nil {
		t.Fatal(err)
	}
	return reply
}

func checkSharedKey(t *testing.T, a, b *testNode, lane int) {
	t.Helper()
	mine, theirs := a.Key(a.peerInfoFor(b), lane), b.Key(b.peerInfoFor(a), lane)
	if mine.IsZero() || mine != theirs || !a.IsComplete(a.peerInfoFor(b), lane) || !b.IsComplete(b.peerInfoFor(a), lane) {
		t.Errorf("lane %d: the nodes' keys differ or are missing", lane)
	}
}

func TestNegotiationYieldsSameKeyOnBothNodes(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	seen := map[overlay.PresharedKey]bool{}
	for lane := range claim.Lanes {
		if a.IsComplete(a.peerInfoFor(b), lane) {
			t.Errorf("lane %d is settled before any negotiation", lane)
		}
		b.mustReceive(t, a, a.mustRequest(t, b, lane, testTime)) // the response is lost
		if m := a.mustRequest(t, b, lane, testTime.Add(responseTimeout/2)); m != nil {
			t.Error("Ask repeated a pending request before the timeout")
		}
		a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, lane, testTime.Add(responseTimeout))))
		checkSharedKey(t, a, b, lane)
		a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, lane, testTime.Add(2*responseTimeout))))
		checkSharedKey(t, a, b, lane)
		seen[a.Key(a.peerInfoFor(b), lane)] = true
	}
	if len(seen) != claim.Lanes {
		t.Error("both lanes have the same key")
	}
	again := New(a.newSelf("a"), a.Secrets())
	if again.Key(a.peerInfoFor(b), 1) != a.Key(a.peerInfoFor(b), 1) {
		t.Error("the key was not restored from Secrets")
	}
	b.keys[1] = claim.Key{'n'}
	if a.IsComplete(a.peerInfoFor(b), 1) || !a.IsComplete(a.peerInfoFor(b), 0) {
		t.Error("changing a WireGuard key must invalidate only that lane's preshared key")
	}
	a.Retain([]Peer{a.peerInfoFor(b)})
	if got := len(a.Secrets()); got != 1 {
		t.Errorf("%d secrets kept, want 1", got)
	}
}

func TestLowerNamedNodeWinsSimultaneousRequests(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	fromA, fromB := a.mustRequest(t, b, 0, testTime), b.mustRequest(t, a, 0, testTime)
	if _, err := a.accept(fromB, a.peerInfoFor(b), testTime); !errors.Is(err, errBusy) {
		t.Errorf("the node with the lower name: got %v, want ErrBusy", err)
	}
	a.mustReceive(t, b, b.mustReceive(t, a, fromA))
	checkSharedKey(t, a, b, 0)
}

func TestReorderedOlderRequestIsRejected(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	first := a.mustRequest(t, b, 0, testTime)
	second := a.mustRequest(t, b, 0, testTime.Add(time.Minute))
	reply := b.mustReceive(t, a, second)
	if _, err := b.accept(first, b.peerInfoFor(a), testTime); !errors.Is(err, errReplay) {
		t.Errorf("the older request: got %v, want ErrReplay", err)
	}
	a.mustReceive(t, b, reply)
	checkSharedKey(t, a, b, 0)
}

func TestInvalidAndReplayedNegotiationMessagesAreRejected(t *testing.T) {
	a, b, c := newTestNode("a"), newTestNode("b"), newTestNode("c")
	good := a.mustRequest(t, b, 0, testTime)
	other := b.peerInfoFor(a)
	with := func(change func(peer *Peer)) Peer {
		peer := other
		change(&peer)
		return peer
	}
	for name, test := range map[string]struct {
		message []byte
		by      *testNode
		from    Peer
		want    error
	}{
		"sent back to the sender":      {good, a, a.peerInfoFor(b), ErrUnknownPeer},
		"for another node":             {good, c, c.peerInfoFor(a), ErrUnknownPeer},
		"from another node":            {good, b, b.peerInfoFor(c), ErrUnknownPeer},
		"wrong sender WireGuard key":   {good, b, with(func(peer *Peer) { peer.RemoteKeys[0] = claim.Key{'x'} }), errKeyMismatch},
		"wrong receiver WireGuard key": {good, b, with(func(peer *Peer) { peer.LocalKeys[0] = claim.Key{'x'} }), errKeyMismatch},
		"another signing key":          {good, b, with(func(peer *Peer) { peer.SigningKey = c.peerInfoFor(b).SigningKey }), errSignature},
		"another UID":                  {good, b, with(func(peer *Peer) { peer.UID = "reborn" }), errSignature},
		"a tampered signature":         {append(bytes.Clone(good[:len(good)-1]), good[len(good)-1]^1), b, other, errSignature},
		"a tampered sequence number":   {append(append(bytes.Clone(good[:10]), good[10]^1), good[11:]...), b, other, errSignature},
		"a lane in use":                {good, b, with(func(peer *Peer) { peer.InUse[0] = true }), errBusy},
		"truncated":                    {good[:len(good)-1], b, other, errMalformed},
		"trailing byte":                {append(bytes.Clone(good), 0), b, other, errMalformed},
		"empty":                        {nil, b, other, errMalformed},
	} {
		if reply, err := test.by.accept(test.message, test.from, testTime); !errors.Is(err, test.want) || reply != nil {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
		if len(test.by.Secrets()) > 0 {
			t.Errorf("%s: a rejected message created a key", name)
		}
	}
	reply := b.mustReceive(t, a, good)
	if _, err := b.accept(good, other, testTime); !errors.Is(err, errReplay) {
		t.Errorf("a repeated request: got %v, want ErrReplay", err)
	}
	again := New(b.newSelf("b"), b.Secrets())
	if _, err := again.accept(good, other, testTime); !errors.Is(err, errReplay) {
		t.Errorf("a repeated request after a restart: got %v, want ErrReplay", err)
	}
	a.mustReceive(t, b, reply)
	if _, err := a.accept(reply, a.peerInfoFor(b), testTime); !errors.Is(err, errUnsolicited) {
		t.Errorf("a repeated response: got %v, want ErrUnasked", err)
	}
	a.mustRequest(t, b, 0, testTime.Add(responseTimeout))
	if _, err := a.accept(reply, a.peerInfoFor(b), testTime); !errors.Is(err, errUnsolicited) {
		t.Errorf("a response to another request: got %v, want ErrUnasked", err)
	}
	checkSharedKey(t, a, b, 0)
}

// TestRequestForDeviceInUseIsRejectedButItsTimeRecorded checks that a key request for a WireGuard device that is in use
// is rejected, but that PeerRequestedAt then returns the request's time. Older, repeated and forged requests must not
// change that time.
func TestRequestForDeviceInUseIsRejectedButItsTimeRecorded(t *testing.T) {
	a, b, c := newTestNode("a"), newTestNode("b"), newTestNode("c")
	b.inUse[0] = true
	checkRejected := func(message []byte, from Peer, at time.Time, want error) {
		t.Helper()
		if reply, err := b.accept(message, from, at); !errors.Is(err, want) || reply != nil {
			t.Errorf("error %v, want %v", err, want)
		}
	}
	checkWanted := func(want time.Time) {
		t.Helper()
		if got := b.PeerRequestedAt(b.peerInfoFor(a), 0); !got.Equal(want) {
			t.Errorf("Wanted returned %s, want %s", got, want)
		}
	}
	old := a.mustRequest(t, b, 0, testTime)
	ahead := a.mustRequest(t, b, 0, testTime.Add(time.Hour)) // the sender's clock is an hour ahead
	forged := b.peerInfoFor(a)
	forged.SigningKey = b.peerInfoFor(c).SigningKey
	checkRejected(ahead, forged, testTime, errSignature)
	checkWanted(time.Time{})
	later := testTime.Add(10 * time.Minute)
	checkRejected(old, b.peerInfoFor(a), later, errBusy)
	checkWanted(testTime)
	checkRejected(ahead, b.peerInfoFor(a), later, errBusy)
	for _, message := range [][]byte{old, ahead} {
		checkRejected(message, b.peerInfoFor(a), later.Add(time.Minute), errBusy)
		checkWanted(later)
	}
	b.inUse[0] = false
	last := a.mustRequest(t, b, 0, testTime.Add(2*time.Hour))
	a.mustReceive(t, b, b.mustReceive(t, a, last))
	checkSharedKey(t, a, b, 0)
	b.inUse[0] = true
	for _, message := range [][]byte{old, ahead, last} {
		checkRejected(message, b.peerInfoFor(a), later, errReplay)
	}
	checkWanted(time.Time{})
}

func TestDeclinedRequestEndsNegotiationWithoutKey(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	b.Negotiator.self.Enabled = false
	if !b.IsComplete(b.peerInfoFor(a), 0) {
		t.Error("a node with preshared keys disabled is not settled")
	}
	a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime)))
	if peer := a.peerInfoFor(b); !a.Declined(peer, 0) || !a.IsComplete(peer, 0) || !a.Key(peer, 0).IsZero() || a.IsComplete(peer, 1) {
		t.Error("the decline did not settle exactly that lane without a key")
	}
	b.Negotiator.self.Enabled = true
	a.mustReceive(t, b, b.mustReceive(t, a, a.mustRequest(t, b, 0, testTime.Add(responseTimeout))))
	checkSharedKey(t, a, b, 0)
	a.Drop(a.peerInfoFor(b), 0)
	if a.IsComplete(a.peerInfoFor(b), 0) || len(a.Secrets()) != 1 {
		t.Error("Drop must unsettle the lane and keep its sequence number")
	}
}

func TestSecretIsRedactedInLogs(t *testing.T) {
	s := Secret{Key: overlay.PresharedKey{0xab, 0xcd, 0xef, 0x12, 0x34}}
	var log bytes.Buffer
	slog.New(slog.NewJSONHandler(&log, nil)).Info("secret", "secret", s, "key", s.Key)
	slog.New(slog.NewTextHandler(&log, nil)).Info("secret", "secret", s, "key", s.Key)
	text, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	shown := log.String() + string(text) + fmt.Sprintf("%v %+v %#v %x %d %s", s, s, s, s.Key, s.Key, s.Key)
	for _, form := range []string{"abcdef", "171 205", "171,205", "0xab"} {
		if strings.Contains(strings.ToLower(shown), form) {
			t.Errorf("the output contains the key: %s", shown)
		}
	}
}

// FuzzHandle checks that Negotiator.accept, which processes received messages, rejects any message without a valid
// signature, and that the encoding is canonical.
//
//kith:network
func FuzzHandle(f *testing.F) {
	a, b := newTestNode("a"), newTestNode("b")
	m, err := a.Request(a.peerInfoFor(b), 1, testTime)
	if err != nil {
		f.Fatal(err)
	}
	reply, err := b.accept(m, b.peerInfoFor(a), testTime)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(m)
	f.Add(reply)
	f.Fuzz(func(t *testing.T, data []byte) {
		c := newTestNode("b")
		if got, err := parse(data); err == nil {
			if again, _ := parse(append(bytes.Clone(got.body), got.sig[:]...)); again.hash() != got.hash() {
				t.Error("the message has a second encoding")
			}
		}
		peer := c.peerInfoFor(a)
		peer.SigningKey = claim.SigningKey{}
		if _, err := c.accept(data, peer, testTime); err == nil {
			t.Error("Hear accepted a message without a valid signature")
		}
	})
}
