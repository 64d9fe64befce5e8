package probe

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/path"
)

const testTimeout = 60 * time.Second

var testPort uint16

func TestMain(m *testing.M) { kithtest.RunWithPort(m, &testPort) }

func mustParseAddr(s string) netip.Addr { return netip.MustParseAddr(s) }

func startProber(t *testing.T, own netip.Addr, targets ...path.Destination) *Prober {
	t.Helper()
	config := path.DefaultConfig()
	config.Interval = 200 * time.Millisecond
	p := New(testPort, config)
	if err := p.SetTargets([]netip.Addr{own}, targets); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- p.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return p
}

func newDestination(name, addr string) path.Destination {
	return path.Destination{Target: path.Target{Name: name, MaxMTU: 9000}, Address: mustParseAddr(addr)}
}

func TestProberRespondsOnlyToItsTargets(t *testing.T) {
	a := startProber(t, mustParseAddr("127.30.0.1"), newDestination("b", "127.30.0.2"), newDestination("c", "127.30.0.3"))
	quiet := newDestination("a", "127.30.0.1")
	quiet.Quiet = true // a target is answered even before it is probed
	startProber(t, mustParseAddr("127.30.0.2"), quiet)
	startProber(t, mustParseAddr("127.30.0.3"))
	for end := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
		paths := a.Paths()
		if b, c := paths[0], paths[1]; b.MTU == 9000 && b.RoundTrip > 0 && !c.UnresponsiveSince.IsZero() && c.MTU == 0 {
			break
		} else if time.Now().After(end) {
			t.Fatalf("timed out waiting for the path MTU; got paths %+v", paths)
		}
	}
	select {
	case <-a.Changed(): // the notification follows shortly after the MTU is found
	case <-time.After(testTimeout):
		t.Error("Changed did not fire after the MTU was found")
	}
	if got := a.MTUs(); len(got) != 1 || got["b"] != 9000 {
		t.Errorf("got MTUs %v, want only b with 9000", got)
	}
}

// TestProbesFromUnknownSourcesAreIgnored sends probes from an unknown IP and from an ephemeral port of a known IP,
// and expects no response.
func TestProbesFromUnknownSourcesAreIgnored(t *testing.T) {
	startProber(t, mustParseAddr("127.31.0.1"), newDestination("b", "127.31.0.2"))
	for _, from := range []*net.UDPAddr{{IP: net.IPv4(127, 31, 0, 3), Port: int(testPort)}, {IP: net.IPv4(127, 31, 0, 2)}} {
		conn, err := net.DialUDP("udp", from, &net.UDPAddr{IP: net.IPv4(127, 31, 0, 1), Port: int(testPort)})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write(packet{kind: kindRequest, number: 1}.encode(0)); err != nil {
			t.Fatal(err)
		}
		_ = conn.SetReadDeadline(time.Now().Add(300 * time.Millisecond))
		if n, err := conn.Read(make([]byte, 100)); err == nil {
			t.Errorf("%s got a response of %d bytes, want none", conn.LocalAddr(), n)
		}
	}
}

// TestProberFollowsRaisedMTUOfPeer plays a peer whose link gets a higher MTU after the prober has found the lower one.
// The prober's own schedule would not try a larger size within testTimeout.
func TestProberFollowsRaisedMTUOfPeer(t *testing.T) {
	peer, err := listen(netip.AddrPortFrom(mustParseAddr("127.39.0.2"), testPort))
	if err != nil {
		t.Fatal(err)
	}
	defer peer.conn.Close()
	var peerMTU atomic.Int64
	go peer.receiveLoop(func(s *socket, p packet, from netip.AddrPort, padding []byte) {
		if p.kind == kindRequest && ipv4UDPHeaderBytes+headerLength+len(padding) <= int(peerMTU.Load()) {
			s.send(packet{kindResponse, p.number}, 0, from)
		}
	})
	to := newDestination("b", "127.39.0.2")
	to.MaxMTU = 1440
	a := startProber(t, mustParseAddr("127.39.0.1"), to)
	for _, mtu := range []int{1424, 1440} {
		peerMTU.Store(int64(mtu))
		for end := time.Now().Add(testTimeout); a.MTUs()["b"] != mtu; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("timed out waiting for the path MTU %d; got paths %+v", mtu, a.Paths())
			}
			peer.send(packet{kindRequest, 1}, mtu, netip.AddrPortFrom(mustParseAddr("127.39.0.1"), testPort))
		}
	}
}

func TestProberRebindsWhenMeshIPChanges(t *testing.T) {
	a := startProber(t, mustParseAddr("127.32.0.1"), newDestination("b", "127.32.0.2"))
	startProber(t, mustParseAddr("127.32.0.2"), newDestination("a", "127.32.0.4"))
	if err := a.SetTargets([]netip.Addr{mustParseAddr("127.32.0.4")}, []path.Destination{newDestination("b", "127.32.0.2")}); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(testTimeout); a.MTUs()["b"] != 9000; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for the path MTU; got paths %+v", a.Paths())
		}
	}
}
