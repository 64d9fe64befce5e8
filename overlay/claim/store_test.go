package claim

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

const gossipPort = 7946

var testTime = time.Unix(1_700_000_000, 0)

func (n testNode) gossipMessage(record []byte) GossipClaim {
	addr := n.claim(0).Endpoints[0].Addr()
	return GossipClaim{Name: n.name, Address: netip.AddrPortFrom(addr, gossipPort), Record: record}
}

// describeStore formats the Store's claims (node, epoch and first endpoint) and its rejection counts.
func describeStore(l *Store) (claims, rejected []string) {
	for _, c := range l.Claims() {
		claims = append(claims, fmt.Sprintf("%s epoch %d %s", c.Node, c.Epoch, c.Endpoints[0]))
	}
	for _, r := range l.Rejected() {
		rejected = append(rejected, fmt.Sprintf("%s %s %d", r.Node, r.Cause, r.Count))
	}
	return claims, rejected
}

// TestVerifyRejectsInvalidGossipClaims checks that each kind of forged, stale or malformed claim is rejected and
// counted with the right cause, and leaves the stored claims unchanged.
func TestVerifyRejectsInvalidGossipClaims(t *testing.T) {
	a, attacker := newTestNode("a"), newTestNode("b")
	valid := a.claim(5)
	old := a.sign(a.claim(4))
	tampered := bytes.Clone(a.sign(a.claim(6)))
	tampered[len(tampered)-1] ^= 1
	elsewhere := a.gossipMessage(a.sign(valid))
	elsewhere.Address = attacker.gossipMessage(nil).Address
	otherPort := a.gossipMessage(a.sign(valid))
	otherPort.Address = netip.AddrPortFrom(otherPort.Address.Addr(), 1)
	other := a.claim(5)
	other.SettledGeneration++
	withKey := attacker.claim(9)
	withKey.Keys[0] = a.wireGuardPublicKey(0)
	for _, test := range []struct {
		name     string
		received GossipClaim
		cause    Cause
	}{
		{"attacker's claim under the victim's name", a.gossipMessage(attacker.sign(attacker.claim(9))), BadSignature},
		{"claim with the victim's WireGuard key", attacker.gossipMessage(attacker.sign(withKey)), NoKeyPossession},
		{"victim's claim under the attacker's name", attacker.gossipMessage(a.sign(a.claim(9))), BadSignature},
		{"old epoch", a.gossipMessage(old), OldEpoch},
		{"corrupted signature", a.gossipMessage(tampered), BadSignature},
		{"truncated record", a.gossipMessage([]byte{claimVersion, 2, 3}), Malformed},
		{"empty record", a.gossipMessage(nil), UnknownVersion},
		{"other version", a.gossipMessage([]byte("not a claim")), UnknownVersion},
		{"victim's claim from the attacker's address", elsewhere, WrongAddress},
		{"valid claim from the wrong port", otherPort, WrongAddress},
		{"unknown node name", GossipClaim{Name: "x", Record: old}, UnknownNode},
		{"different claim with the same epoch", a.gossipMessage(a.sign(other)), DuplicateEpoch},
	} {
		t.Run(test.name, func(t *testing.T) {
			l := NewStore(gossipPort)
			if r := l.SetNodes([]Node{a.nodeObject(a.sign(valid)), attacker.nodeObject(attacker.sign(attacker.claim(1)))}); len(r) != 0 {
				t.Fatalf("got rejections %v, want none", r)
			}
			before, _ := describeStore(l)
			err := l.Verify(test.received, testTime)
			if causeOf(err) != test.cause {
				t.Errorf("error %v, want cause %s", err, test.cause)
			}
			after, rejected := describeStore(l)
			if diff := cmp.Diff(before, after); diff != "" && test.cause != DuplicateEpoch {
				t.Errorf("the claims changed: %s", diff)
			}
			name := test.received.Name
			if test.cause == UnknownNode {
				name = ""
			}
			if diff := cmp.Diff([]string{fmt.Sprintf("%s %s 1", name, test.cause)}, rejected); diff != "" {
				t.Errorf("rejection counts (-want +got):\n%s", diff)
			}
		})
	}
}

func TestGossipClaimOverridesStaleAnnotation(t *testing.T) {
	a := newTestNode("a")
	l := NewStore(gossipPort)
	l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(1)))})
	moved := a.claim(3)
	moved.Endpoints = kithtest.AddrPorts("9.9.9.9:1")
	received := GossipClaim{Name: "a", Address: netip.MustParseAddrPort("9.9.9.9:7946"), Record: a.sign(moved)}
	for range 2 {
		if err := l.Verify(received, testTime); err != nil {
			t.Fatal(err)
		}
	}
	// The Node annotation lags behind gossip, or was written by an agent that lost its state.
	for _, behind := range []uint64{1, 2} {
		if r := l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(behind)))}); len(r) != 0 {
			t.Errorf("got rejections %v for a stale annotation, want none", r)
		}
	}
	claims, rejected := describeStore(l)
	if diff := cmp.Diff([]string{"a epoch 3 9.9.9.9:1"}, claims); diff != "" || len(rejected) != 0 {
		t.Errorf("%s, rejected %v", diff, rejected)
	}
}

// TestReplacedNodeMayRestartFromLowerEpoch checks that a node's claim is replaced even by a claim with a lower epoch if
// the Node has a new UID, or has a new signing key while the old key is not pinned.
func TestReplacedNodeMayRestartFromLowerEpoch(t *testing.T) {
	a, reborn := newTestNode("a"), newTestNode("a")
	reborn.uid = "another"
	other := newTestNode("c")
	other.name, other.uid = "a", a.uid
	for name, after := range map[string]testNode{"other UID": reborn, "other signing key": other} {
		l := NewStore(gossipPort)
		l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(9)))})
		l.SetNodes([]Node{after.nodeObject(after.sign(after.claim(1)))})
		if claims := l.Claims(); len(claims) != 1 || claims[0].Epoch != 1 {
			t.Errorf("%s: %+v", name, claims)
		}
		if err := l.Verify(a.gossipMessage(a.sign(a.claim(10))), testTime); causeOf(err) != BadSignature {
			t.Errorf("%s: the previous node's claim: got %v, want a bad signature", name, err)
		}
		l.SetNodes(nil)
		if _, rejected := describeStore(l); len(l.Claims()) != 0 || len(rejected) != 1 || rejected[0] != " bad-signature 1" {
			t.Errorf("%s: after the Node was deleted: got claims %v and rejections %v", name, l.Claims(), rejected)
		}
	}
}

func TestMalformedAnnotationsAreRejectedOnce(t *testing.T) {
	a := newTestNode("a")
	good := a.nodeObject(a.sign(a.claim(1)))
	for name, test := range map[string]struct {
		change func(*Node)
		cause  Cause
	}{
		"no key yet":    {func(n *Node) { n.SigningKey = "" }, ""},
		"no claim yet":  {func(n *Node) { n.Claim = "" }, ""},
		"short key":     {func(n *Node) { n.SigningKey = "YWJj" }, NoSigningKey},
		"not base64":    {func(n *Node) { n.Claim = "!" }, Malformed},
		"not a claim":   {func(n *Node) { n.Claim = base64.StdEncoding.EncodeToString([]byte{claimVersion}) }, Malformed},
		"other's claim": {func(n *Node) { b := newTestNode("b"); n.Claim = b.nodeObject(b.sign(b.claim(1))).Claim }, BadSignature},
	} {
		l := NewStore(gossipPort)
		n := good
		test.change(&n)
		var got Cause
		for range 2 { // the second call must not reject the annotation again
			for _, r := range l.SetNodes([]Node{n}) {
				got += r.Cause
			}
		}
		if got != test.cause || len(l.Claims()) != 0 {
			t.Errorf("%s: cause %q, want %q; claims %v", name, got, test.cause, l.Claims())
		}
		l.SetNodes([]Node{good})
		if len(l.Claims()) != 1 {
			t.Errorf("%s: no claim after the annotation was corrected", name)
		}
	}
}

// TestHighestEpochWinsInAnyOrder checks that the result does not depend on the order in which claims arrive from Nodes
// and gossip.
func TestHighestEpochWinsInAnyOrder(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	final := []Node{a.nodeObject(a.sign(a.claim(3))), b.nodeObject(b.sign(b.claim(7)))}
	twin := a.claim(4)
	twin.SettledGeneration++
	r := rand.New(rand.NewPCG(testscale.Seed(t, 1), 2))
	var want []string
	for round := range 200 {
		l := NewStore(gossipPort)
		var events []func()
		for _, nodes := range [][]Node{nil, final[:1], final, {b.nodeObject(b.sign(b.claim(2)))}} {
			events = append(events, func() { l.SetNodes(nodes) })
		}
		for _, h := range []GossipClaim{a.gossipMessage(a.sign(a.claim(4))), a.gossipMessage(a.sign(twin)), a.gossipMessage(a.sign(a.claim(2))), b.gossipMessage(b.sign(b.claim(6)))} {
			events = append(events, func() { _ = l.Verify(h, testTime) })
		}
		r.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
		for _, happen := range events {
			happen()
		}
		// Finally, deliver the latest state again, as a resync would.
		l.SetNodes(final)
		_ = l.Verify(a.gossipMessage(a.sign(twin)), testTime)
		_ = l.Verify(a.gossipMessage(a.sign(a.claim(4))), testTime)
		var got []string
		for _, c := range l.Claims() {
			got = append(got, fmt.Sprintf("%s %d %d", c.Node, c.Epoch, c.SettledGeneration))
		}
		if round == 0 {
			want = got
		}
		if diff := cmp.Diff(want, got); diff != "" || len(got) != 2 {
			t.Fatalf("round %d: %s", round, diff)
		}
	}
}

func TestGossipClaimIsDeferredUntilNodeIsKnown(t *testing.T) {
	a := newTestNode("a")
	l := NewStore(gossipPort)
	if err := l.Verify(a.gossipMessage(a.sign(a.claim(8))), testTime); causeOf(err) != UnknownNode {
		t.Fatal(err)
	}
	l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(1)))})
	if claims := l.Claims(); len(claims) != 1 || claims[0].Epoch != 8 {
		t.Errorf("got claims %+v, want the deferred one of epoch 8", claims)
	}
}

// TestClaimFloodUsesBoundedResources checks that 100,000 invalid claims use bounded CPU and memory, and that a valid
// claim is accepted afterwards.
func TestClaimFloodUsesBoundedResources(t *testing.T) {
	a, attacker := newTestNode("a"), newTestNode("b")
	l := NewStore(gossipPort)
	l.SetNodes([]Node{a.nodeObject(a.sign(a.claim(1))), attacker.nodeObject(attacker.sign(attacker.claim(1)))})
	tampered := a.sign(a.claim(9))
	tampered[len(tampered)-1] ^= 1
	for i := range 100_000 {
		h := a.gossipMessage(tampered)
		if i%2 == 0 {
			h = GossipClaim{Name: fmt.Sprint("stranger-", i), Record: tampered}
		}
		if l.Verify(h, testTime) == nil {
			t.Fatal("Verify accepted an invalid claim")
		}
	}
	long := make([]byte, 1<<20)
	for i := range 2 * maxPendingRecords {
		h := GossipClaim{Name: fmt.Sprint("long-", i), Record: long}
		if i%2 == 0 {
			h = GossipClaim{Name: string(long) + h.Name, Record: tampered}
		}
		if l.Verify(h, testTime) == nil {
			t.Fatal("Verify accepted an invalid claim")
		}
	}
	_, rejected := describeStore(l)
	want := []string{" malformed 512", " unknown-node 50000", "a bad-signature 64", "a too-many 49936"}
	if diff := cmp.Diff(want, rejected); diff != "" {
		t.Error(diff)
	}
	if len(l.pending.records) != maxPendingRecords || len(l.pending.insertionOrder) != maxPendingRecords {
		t.Errorf("got %d pending records, want maxPendingRecords", len(l.pending.records))
	}
	size := 0
	for name, record := range l.pending.records {
		size += len(name) + len(record)
	}
	if size > 2*maxPendingRecords*maxRecordSize {
		t.Errorf("pending records use %d bytes, more than their limit", size)
	}
	if err := l.Verify(a.gossipMessage(a.sign(a.claim(2))), testTime.Add(time.Second)); err != nil {
		t.Errorf("a valid claim was rejected after the flood: %v", err)
	}
}

// TestStoreIsRestoredFromItsExportedNodes checks that a new Store has the same claims as the original after it is given
// the result of Store.WithVerifiedClaims.
func TestStoreIsRestoredFromItsExportedNodes(t *testing.T) {
	a, b := newTestNode("a"), newTestNode("b")
	nodes := []Node{a.nodeObject(a.sign(a.claim(1))), b.nodeObject(nil)}
	l := NewStore(gossipPort)
	l.SetNodes(nodes)
	_ = l.Verify(a.gossipMessage(a.sign(a.claim(5))), testTime)
	again := NewStore(gossipPort)
	if r := again.SetNodes(l.WithVerifiedClaims(nodes)); len(r) != 0 {
		t.Errorf("got rejections %v, want none", r)
	}
	if diff := cmp.Diff(l.Claims(), again.Claims(), cmpopts.EquateComparable(netip.AddrPort{})); diff != "" || len(again.Claims()) != 1 {
		t.Error(diff)
	}
}
