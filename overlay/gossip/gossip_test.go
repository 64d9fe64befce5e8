package gossip

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

const testTimeout = 90 * time.Second

var testPort uint16

func TestMain(m *testing.M) { kithtest.RunWithPort(m, &testPort) }

// testMember is one node's Gossip and Verifier on its own loopback address.
type testMember struct {
	*Gossip
	*testVerifier
	addr string
	stop func()
}

// testCluster is a set of members that run in the test process.
type testCluster struct {
	t            *testing.T
	network      *faultyNetwork
	addressBlock int
	members      map[string]*testMember
}

// newTestCluster returns a cluster that uses the loopback addresses 127.block.0.x.
func newTestCluster(t *testing.T, block int) *testCluster {
	return &testCluster{t: t, network: &faultyNetwork{sideByAddress: make(map[string]int)}, addressBlock: block, members: make(map[string]*testMember)}
}

func (c *testCluster) addr(number int) string {
	return fmt.Sprintf("127.%d.0.%d", c.addressBlock, number)
}

func testKey(message byte) []byte { return bytes.Repeat([]byte{message}, keyLength) }

func (c *testCluster) config(name string, number int) Config {
	return Config{
		Name:      name,
		Bind:      netip.AddrPortFrom(netip.MustParseAddr(c.addr(number)), testPort),
		Keys:      [][]byte{testKey('s')},
		Record:    newTestSigner(name).signedRecord(1, c.addr(number)),
		Verifier:  newTestVerifier("a", "b", "c", "d", "e", "f", "g", "h", name),
		Intervals: Intervals{Probe: 200 * time.Millisecond, Gossip: 20 * time.Millisecond, Rejoin: 200 * time.Millisecond},
		Log:       slog.New(slog.DiscardHandler),
	}
}

// start starts a member at the cluster's address with the given number. Its only seed is the cluster's address number
// 1.
func (c *testCluster) start(name string, number int) *testMember {
	c.t.Helper()
	return c.startWith(c.config(name, number))
}

func (c *testCluster) startWith(config Config) *testMember {
	c.t.Helper()
	addr := config.Bind.Addr().String()
	config.wrapTransport = func(t memberlist.NodeAwareTransport) memberlist.NodeAwareTransport {
		return &lossyTransport{NodeAwareTransport: t, network: c.network, localIP: addr}
	}
	g, err := Start(config)
	if err != nil {
		c.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := g.Run(ctx); err != nil {
			c.t.Errorf("run %s: %v", config.Name, err)
		}
	}()
	m := &testMember{Gossip: g, testVerifier: config.Verifier.(*testVerifier), addr: addr, stop: func() {
		cancel()
		<-done
	}}
	c.t.Cleanup(m.stop)
	g.SetSeeds(singleSeed("first", netip.AddrPortFrom(netip.MustParseAddr(c.addr(1)), testPort)))
	c.members[config.Name] = m
	return m
}

// awaitMemberList waits until m's member list, as formatted by formatMembers, equals want. Dead members are in
// parentheses.
func (c *testCluster) awaitMemberList(m *testMember, want string) {
	c.t.Helper()
	var got string
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if got = formatMembers(m.Members()); got == want {
			return
		}
	}
	c.t.Fatalf("%s sees %q, want %q", m.addr, got, want)
}

func (c *testCluster) awaitAllMemberLists(want string) {
	c.t.Helper()
	for _, m := range c.members {
		c.awaitMemberList(m, want)
	}
}

func formatMembers(members []overlay.Member) string {
	var out []byte
	for _, m := range members {
		if m.Alive {
			out = append(out, m.Name...)
		} else {
			out = append(out, "("+m.Name+")"...)
		}
	}
	return string(out)
}

func TestMembersFindEachOther(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 10)
	a := c.start("a", 1)
	c.start("b", 2)
	c.start("c", 3)
	c.awaitAllMemberLists("abc")
	for _, m := range a.Members() {
		if want := c.members[m.Name].Addr(); m.Address != want || !want.IsValid() {
			t.Errorf("a knows %s as %+v", m.Name, m)
		}
	}
	select {
	case <-a.Changed():
	default:
		t.Error("Changed did not fire after members joined")
	}
}

func TestMembersFindEachOtherOverALossyNetwork(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 11)
	c.network.setLossRate(0.2)
	for i, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
		c.start(name, i+1)
	}
	c.awaitAllMemberLists("abcdefgh")
}

func TestDeadMemberStaysListedUntilRemoved(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 12)
	a := c.start("a", 1)
	b := c.start("b", 2)
	c.awaitMemberList(a, "ab")
	a.Forget("b")
	c.awaitMemberList(a, "ab")
	b.stop()
	delete(c.members, "b")
	c.awaitMemberList(a, "a(b)")
	a.Forget("b")
	c.awaitMemberList(a, "a")
}

func TestRestartedMemberRejoins(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 13)
	a := c.start("a", 1)
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	b.stop()
	b = c.start("b", 2)
	c.awaitAllMemberLists("ab")
	if got := a.Members(); len(got) != 2 {
		t.Errorf("a sees %v, want two members", got)
	}
	b.stop()
	c.awaitMemberList(a, "a(b)")
	moved := c.config("b", 3)
	moved.Record = newTestSigner("b").signedRecord(2, c.addr(3))
	c.startWith(moved)
	c.awaitAllMemberLists("ab")
	if m := a.Members()[1]; m.Address.Addr().String() != c.addr(3) || a.storedClaimEpoch("b") != 2 {
		t.Errorf("a did not learn the new record: %+v", m)
	}
}

func TestUpdatedRecordPropagatesToOtherMembers(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 14)
	a := c.start("a", 1)
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	if err := b.SetRecord(context.Background(), newTestSigner("b").signedRecord(2, b.addr)); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(testTimeout); a.storedClaimEpoch("b") != 2; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("a did not receive the new record")
		}
	}
	for _, record := range [][]byte{nil, make([]byte, memberlist.MetaMaxSize+1)} {
		if err := b.SetRecord(context.Background(), record); err == nil {
			t.Errorf("SetRecord accepted a record of %d bytes", len(record))
		}
	}
}

func TestMembersRejoinAfterPartition(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 15)
	names := []string{"a", "b", "c", "d"}
	for i, name := range names {
		c.start(name, i+1)
	}
	c.awaitAllMemberLists("abcd")
	c.network.assignSide(1, c.addr(3), c.addr(4))
	c.awaitMemberList(c.members["a"], "ab(c)(d)")
	c.awaitMemberList(c.members["d"], "(a)(b)cd")
	// memberlist forgets dead members, so without seeds only Kith's own memberTable still has their
	// addresses.
	for _, name := range names {
		c.members[name].SetSeeds(nil)
	}
	c.network.assignSide(0, c.addr(3), c.addr(4))
	start := time.Now()
	c.awaitAllMemberLists("abcd")
	t.Logf("converged %s after the partition ended", time.Since(start).Round(time.Millisecond))
}
