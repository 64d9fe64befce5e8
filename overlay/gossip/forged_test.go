package gossip

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

func TestHostWithWrongKeyCannotJoin(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 16)
	a := c.start("a", 1)
	outsider := c.config("b", 2)
	outsider.Keys = [][]byte{testKey('x')}
	x := c.startWith(outsider)
	kithtest.Eventually(t, "the outsider is counted or joins", func() bool { return a.UndecryptableCount() > 0 || len(a.Members()) > 1 })
	if inside, outside := formatMembers(a.Members()), formatMembers(x.Members()); inside != "a" || outside != "b" {
		t.Errorf("the member sees %q and the outsider %q, want each to see only itself", inside, outside)
	}
	for _, keys := range [][][]byte{nil, {testKey('y')[:16]}, {testKey('y'), nil}} {
		short := c.config("c", 3)
		short.Keys = keys
		if _, err := Start(short); err == nil {
			t.Errorf("Start accepted the invalid keys %q", keys)
		}
		if err := a.SetKeys(keys); err == nil {
			t.Errorf("SetKeys accepted the invalid keys %q", keys)
		}
	}
}

// TestFirstContactIsEncrypted checks that a member encrypts its first message to a seed address, before it knows who is
// listening there.
func TestFirstContactIsEncrypted(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 44)
	a := c.start("a", 1)
	listener, err := net.Listen("tcp", netip.AddrPortFrom(netip.MustParseAddr(c.addr(2)), testPort).String())
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	a.SetSeeds(singleSeed("ear", netip.MustParseAddrPort(listener.Addr().String())))
	conn, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	data := make([]byte, 4096)
	n, err := io.ReadAtLeast(conn, data, streamHeaderLength+encryptionOverhead)
	if err != nil {
		t.Fatal(err)
	}
	if data[0] != encryptMsg || bytes.Contains(data[:n], newTestSigner("a").signedRecord(1, a.addr)[:17]) {
		t.Errorf("got unencrypted data %q", data[:n])
	}
}

// TestGossipKeyRotationKeepsMembers checks that adding a key, making it primary and removing the old one loses no
// member or update.
func TestGossipKeyRotationKeepsMembers(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 18)
	names := []string{"a", "b", "c"}
	for i, name := range names {
		c.start(name, i+1)
	}
	c.awaitAllMemberLists("abc")
	for step, keys := range [][][]byte{{testKey('s'), testKey('n')}, {testKey('n'), testKey('s')}, {testKey('n')}} {
		for _, name := range names {
			if err := c.members[name].SetKeys(keys); err != nil {
				t.Fatal(err)
			}
			// Only some members have the new keys at this point, but updates must still reach all of them.
			epoch := uint64(10*step) + uint64(name[0]-'a') + 2
			for _, other := range names {
				speaker := c.members[other]
				if err := speaker.SetRecord(t.Context(), newTestSigner(other).signedRecord(epoch, speaker.addr)); err != nil {
					t.Fatal(err)
				}
			}
			for _, from := range names {
				for _, to := range names {
					kithtest.Eventually(t, from+" hears "+to, func() bool { return from == to || c.members[from].storedClaimEpoch(to) == epoch })
				}
			}
			c.awaitAllMemberLists("abc")
		}
	}
	a := c.members["a"]
	before := a.UndecryptableCount()
	late := c.config("d", 4)
	c.startWith(late)
	kithtest.Eventually(t, "a member with the old key is counted or joins", func() bool { return a.UndecryptableCount() > before || len(a.Members()) != len(names) })
	c.awaitMemberList(a, "abc")
}

// maliciousMember is a plain memberlist instance that has the cluster's key and advertises arbitrary node metadata.
type maliciousMember struct {
	*memberlist.Memberlist
	record *delegate
}

func (c *testCluster) startMaliciousMember(name string, number int, record []byte) *maliciousMember {
	c.t.Helper()
	l := &maliciousMember{record: &delegate{meta: record}}
	config := memberlist.DefaultLANConfig()
	config.Name = name
	config.BindAddr = c.addr(number)
	config.BindPort = int(testPort)
	config.AdvertisePort = int(testPort)
	config.SecretKey = testKey('s')
	config.GossipInterval, config.EnableCompression = 20*time.Millisecond, false
	config.LogOutput = discardWriter{}
	config.Delegate = l.record
	var err error
	if l.Memberlist, err = memberlist.Create(config); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { l.Shutdown() })
	return l
}

// TestForgedRecordsAreRejectedAndCounted checks that a member with valid credentials of its own cannot change another
// member's claim (signed key advertisement), and that each attempt is counted.
func TestForgedRecordsAreRejectedAndCounted(t *testing.T) {
	t.Parallel()
	for i, test := range []struct {
		name, memberName string
		record           func(c *testCluster, victim, own testSigner) []byte
		cause            claim.Cause
	}{
		{"attacker's claim under the victim's name", "v", func(c *testCluster, _, own testSigner) []byte { return own.signedRecord(9, c.addr(3)) }, claim.BadSignature},
		{"victim's claim under the attacker's name", "l", func(c *testCluster, v, _ testSigner) []byte { return v.signedRecord(9, c.addr(3)) }, claim.BadSignature},
		{"victim's name and claim from the attacker's address", "v", func(c *testCluster, v, _ testSigner) []byte { return v.signedRecord(5, c.addr(2)) }, claim.WrongAddress},
		{"claim with the victim's WireGuard key", "l", func(c *testCluster, v, own testSigner) []byte {
			stolen := own.claim(9, c.addr(3))
			stolen.Keys[0] = v.claim(1, c.addr(2)).Keys[0]
			return own.signClaim(stolen)
		}, claim.NoKeyPossession},
		{"an old epoch", "l", func(c *testCluster, _, own testSigner) []byte { return own.signedRecord(1, c.addr(3)) }, claim.OldEpoch},
		{"a corrupted signature", "l", func(c *testCluster, _, own testSigner) []byte {
			r := own.signedRecord(9, c.addr(3))
			r[len(r)-1] ^= 1
			return r
		}, claim.BadSignature},
		{"malformed record", "l", func(*testCluster, testSigner, testSigner) []byte { return []byte("not a record") }, claim.UnknownVersion},
		{"empty record", "l", func(*testCluster, testSigner, testSigner) []byte { return nil }, claim.UnknownVersion},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := newTestCluster(t, 20+i)
			victim, own := newTestSigner("v"), newTestSigner("l")
			a, v := c.config("a", 1), c.config("v", 2)
			published := own.node()
			published.Claim = encodeBase64(own.signedRecord(2, c.addr(3)))
			for _, config := range []*Config{&a, &v} {
				b := newTestVerifier()
				b.store.SetNodes(overlay.ClaimNodes([]overlay.Node{newTestSigner("a").node(), victim.node(), published}))
				config.Verifier = b
			}
			v.Record = victim.signedRecord(5, c.addr(2))
			honest := c.startWith(a)
			c.startWith(v)
			c.awaitMemberList(honest, "av")
			before := fmt.Sprint(honest.store.Claims())
			l := c.startMaliciousMember(test.memberName, 3, test.record(c, victim, own))
			kithtest.Eventually(t, string(test.cause)+" is counted", func() bool {
				l.Join([]string{honest.Addr().String()})
				return honest.rejectedCount(test.memberName, test.cause) > 0
			})
			c.awaitMemberList(honest, "av")
			if after := fmt.Sprint(honest.store.Claims()); after != before {
				t.Errorf("claims were %s, are %s", before, after)
			}
		})
	}
}

// TestNotifyAliveRejectsInvalidMembers checks that NotifyAlive returns an error for an invalid record, name or protocol
// version, but passes messages about the local node so that memberlist can refute them.
func TestNotifyAliveRejectsInvalidMembers(t *testing.T) {
	lost := map[DropCause]int{}
	r := newMemberTable("a", newTestVerifier("a", "v"), func(c DropCause) { lost[c]++ })
	n := &memberlist.Node{Name: "v", Addr: net.IPv4(127, 0, 0, 1), Port: testPort, Meta: []byte("not a record"), PMin: 1, PMax: 5, PCur: 2}
	if err := r.NotifyAlive(n); err == nil {
		t.Error("NotifyAlive accepted a malformed record")
	}
	n.Name = "a"
	if err := r.NotifyAlive(n); err != nil {
		t.Errorf("NotifyAlive rejected a message about the local node: %v", err)
	}
	n.Meta = make([]byte, memberlist.MetaMaxSize+1)
	if err := r.NotifyAlive(n); err == nil {
		t.Error("NotifyAlive accepted an oversized record about the local node")
	}
	for _, n := range []memberlist.Node{
		{PMin: 200, PMax: 200, PCur: 200}, {PMin: 3, PMax: 5, PCur: 2}, {PMin: 1, PMax: 1, PCur: 2}, {PMin: 1, PMax: 5, PCur: 3},
		{PMin: 1, PMax: 5, PCur: 2, DMin: 1}, {PMin: 1, PMax: 5, PCur: 2, DCur: 1}, {Name: strings.Repeat("v", maxNodeNameLength+1)},
	} {
		n.Name = cmp.Or(n.Name, "v")
		n.Addr = net.IPv4(127, 0, 0, 1).To4()
		n.Port = testPort
		n.Meta = newTestSigner("v").signedRecord(1, "127.0.0.1")
		if err := r.NotifyAlive(&n); err == nil {
			t.Errorf("NotifyAlive accepted %+v", n)
		}
	}
	if lost[Unreadable] != 6 || lost[MessageSize] != 2 {
		t.Errorf("got drop counts %v, want 6 unreadable and 2 oversized", lost)
	}
}

// TestForgedProtocolVersionIsIgnored checks that a valid record replayed with an incompatible protocol version stops
// neither push/pull exchanges nor new members from joining.
func TestForgedProtocolVersionIsIgnored(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 47)
	a := c.start("a", 1)
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	for _, who := range []struct {
		name   string
		number int
	}{{"b", 2}, {"c", 3}} {
		address := netip.MustParseAddr(c.addr(who.number))
		forged := encodeAliveMessage(who.name, address, testPort, newTestSigner(who.name).signedRecord(1, address.String()))
		// Use memberlist's highest incarnation number, so that the victim cannot refute the message with a higher one.
		forged = bytes.Replace(forged, []byte{0xce, 0, 0, 0, 9}, []byte{0xce, 0xff, 0xff, 0xff, 0xff}, 1)
		forged = bytes.Replace(forged, []byte{1, 5, 2, 0, 0, 0}, []byte{200, 200, 200, 0, 0, 0}, 1)
		packet := encryptPacket(t, testKey('s'), forged)
		sendFlood(t, netip.AddrPort{}, a.Gossip.Addr(), func() []byte { return packet }, 10)
	}
	kithtest.Eventually(t, "the forged messages are counted", func() bool { return a.droppedCount(netip.Addr{}, Unreadable) >= 20 })
	for _, pair := range [][2]*testMember{{a, b}, {b, a}} {
		if _, err := pair[0].memberlist.Join([]string{pair[1].Gossip.Addr().String()}); err != nil {
			t.Errorf("push/pull from %s to %s failed: %v", pair[0].addr, pair[1].addr, err)
		}
	}
	c.start("d", 4)
	c.awaitAllMemberLists("abd")
}

// TestInvalidRecordFloodDoesNotChangeStoredClaims checks that 100,000 invalid member records change no node's stored
// claim (signed key advertisement), and do not block the next valid record.
func TestInvalidRecordFloodDoesNotChangeStoredClaims(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 19)
	a := c.start("a", 1)
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	conn, err := net.Dial("udp", a.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	verifier := a.Gossip.config.Verifier
	tampered := newTestSigner("b").signedRecord(1<<60, b.addr)
	tampered[len(tampered)-1] ^= 1
	for i := range 100_000 {
		h := claim.GossipClaim{Name: "b", Address: b.Addr(), Record: tampered}
		if i%2 == 0 {
			h.Name = fmt.Sprint("stranger", i)
		}
		if verifier.Verify(h) == nil {
			t.Fatal("Verify accepted an invalid record")
		}
		if i%100 == 0 {
			conn.Write(bytes.Repeat([]byte{byte(i)}, 100))
		}
	}
	kithtest.Eventually(t, "the next valid record gets through", func() bool {
		b.SetRecord(t.Context(), newTestSigner("b").signedRecord(2, b.addr))
		return a.storedClaimEpoch("b") == 2
	})
	c.awaitAllMemberLists("ab")
	if names := len(a.store.Claims()); names != 1 {
		t.Errorf("got %d claims, want 1", names)
	}
	kithtest.Eventually(t, "undecryptable packets are counted", func() bool { return a.UndecryptableCount() > 0 })
}

// TestMemberJoinsOnceItsNodeIsKnown checks that a member is rejected until its Node object arrives, and then admitted.
func TestMemberJoinsOnceItsNodeIsKnown(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 17)
	a := c.start("a", 1)
	late := c.config("z", 2)
	late.Verifier = newTestVerifier("a", "z")
	c.startWith(late)
	kithtest.Eventually(t, "z is refused", func() bool { return a.rejectedCount("", claim.UnknownNode) > 0 })
	c.awaitMemberList(a, "a")
	a.mu.Lock()
	a.store.SetNodes(overlay.ClaimNodes([]overlay.Node{newTestSigner("a").node(), newTestSigner("z").node()}))
	a.mu.Unlock()
	if a.storedClaimEpoch("z") != 1 {
		t.Error("the early record was not kept until its Node arrived")
	}
	a.SetSeeds(singleSeed("z", c.members["z"].Addr()))
	c.awaitAllMemberLists("az")
	if slices.ContainsFunc(a.Members(), func(m overlay.Member) bool { return !m.Alive }) {
		t.Errorf("got members %v, want all alive", a.Members())
	}
}

type discardWriter struct{}

func (discardWriter) Write(b []byte) (int, error) { return len(b), nil }
