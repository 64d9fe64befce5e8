//go:build kernel

package wireguard_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/probe"
	"github.com/kithnet/kith/overlay/wireguard"
)

// startProber starts the node's prober with intervals much shorter than an agent's.
func (n *testNode) startProber() {
	n.network.tb.Helper()
	n.prober = probe.New(7947, path.Config{
		Interval: 200 * time.Millisecond, Timeout: 500 * time.Millisecond, MTUCheckInterval: 300 * time.Millisecond,
		MTURaiseInterval: 2 * time.Second, RecreateAfter: 2 * time.Second,
	})
	n.updateProbeTargets()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.prober.Run(ctx) }()
	n.network.tb.Cleanup(func() {
		cancel()
		<-done
	})
}

// updateProbeTargets gives the prober the current state of the peers, as an agent does periodically.
func (n *testNode) updateProbeTargets() {
	n.network.tb.Helper()
	mesh := n.computeMesh()
	received := map[claim.Key]int64{}
	var targets []path.Destination
	n.do(func() {
		peers, err := n.dev.Peers(context.Background())
		if err != nil {
			n.network.tb.Errorf("%s: read peers: %v", n.object.Name, err)
		}
		for _, p := range peers {
			received[p.Key] = p.ReceivedBytes
		}
		for i, p := range mesh.Lanes[0].Peers {
			limit, cachedMTU, err := n.dev.UnderlayMTUFunc(n.network.mtu)(p.Endpoint)
			if err != nil {
				n.network.tb.Errorf("%s: %v", n.object.Name, err)
			}
			targets = append(targets, path.Destination{Address: overlay.MeshAddress(p.AllowedIPs[0]), Target: path.Target{
				Name: p.Name, MaxMTU: min(mesh.Routes[0].MTU, overlay.InnerMTU(limit, p.Endpoint)), CachedMTU: overlay.InnerMTU(cachedMTU, p.Endpoint),
				ReceivedBytes: received[p.Key] + received[mesh.Lanes[1].Peers[i].Key], Alive: true,
			}})
		}
		if err := n.prober.SetTargets(mesh.Lanes[0].Addresses, targets); err != nil {
			n.network.tb.Errorf("%s: %v", n.object.Name, err)
		}
	})
}

// reconcileUntil repeatedly does an agent's work on every node (update the probe targets, reconcile, recreate stalled
// peers) until condition is true. It returns how long that took.
func (tn *testNetwork) reconcileUntil(what string, condition func() bool) time.Duration {
	tn.tb.Helper()
	start := time.Now()
	for !condition() {
		if time.Since(start) > testTimeout {
			for _, n := range tn.nodes {
				tn.tb.Logf("%s: %+v", n.object.Name, n.prober.Paths())
			}
			tn.tb.Fatalf("timed out after %s waiting until %s", testTimeout, what)
		}
		for _, n := range tn.nodes {
			n.updateProbeTargets()
			n.reconcile()
			n.recreateStalledPeers()
		}
		time.Sleep(20 * time.Millisecond)
	}
	return time.Since(start)
}

// recreateStalledPeers recreates the peers that the prober reports as unresponsive, as an agent does.
func (n *testNode) recreateStalledPeers() {
	for _, name := range n.prober.PeersToRecreate() {
		plan := n.computeMesh().RecreatePeerPlan(name)
		var err error
		n.do(func() { err = n.dev.Apply(context.Background(), plan) })
		n.network.tb.Logf("%s: recreated peer %s: %v", n.object.Name, name, err)
	}
}

// TestUnresponsivePeerIsRecreated points both nodes' WireGuard endpoints at an unused IP. Reconciling does not undo
// that, because it looks like roaming, so only recreating the peer can restore the tunnel.
func TestUnresponsivePeerIsRecreated(t *testing.T) {
	l := newTestNetwork(t, 1500)
	a, b := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	l.reconcile()
	a.startProber()
	b.startProber()
	limit := a.computeMesh().Routes[0].MTU
	l.reconcileUntil("the path MTU is known", l.allPathsHaveMTU(limit))
	l.reconcileUntil("the peer is unresponsive", func() bool {
		// Repeat this, because a packet still in flight makes its receiver roam back to the real endpoint.
		for _, n := range l.nodes {
			n.overrideEndpoints(netip.MustParseAddrPort("172.31.0.99:51820"))
		}
		return !a.prober.Paths()[0].UnresponsiveSince.IsZero()
	})
	if plan := a.plan(); !plan.Empty() {
		t.Errorf("the plan is not empty:\n%s", plan)
	}
	l.reconcileUntil("both peers respond again", func() bool {
		return a.prober.Paths()[0].UnresponsiveSince.IsZero() && b.prober.Paths()[0].UnresponsiveSince.IsZero()
	})
	l.reconcileUntil("the path MTU is known again", l.allPathsHaveMTU(limit))
	if a.prober.Paths()[0].RecreatedAt.IsZero() && b.prober.Paths()[0].RecreatedAt.IsZero() {
		t.Error("neither node recreated its peer")
	}
}

// overrideEndpoints sets the endpoint of all peers directly, bypassing the Device.
func (n *testNode) overrideEndpoints(endpoint netip.AddrPort) {
	n.network.tb.Helper()
	n.do(func() {
		client, err := wgctrl.New()
		if err != nil {
			n.network.tb.Fatal(err)
		}
		defer client.Close()
		for i, lane := range n.computeMesh().Lanes {
			var config wgtypes.Config
			for _, p := range lane.Peers {
				config.Peers = append(config.Peers, wgtypes.PeerConfig{
					PublicKey: wgtypes.Key(p.Key), UpdateOnly: true, Endpoint: net.UDPAddrFromAddrPort(endpoint),
				})
			}
			if err := client.ConfigureDevice(n.devices[i], config); err != nil {
				n.network.tb.Errorf("%s: %v", n.object.Name, err)
			}
		}
	})
}

// allPathsHaveMTU returns a condition that is true once every node has probed the given path MTU and applied it to its
// routes.
func (tn *testNetwork) allPathsHaveMTU(mtu int) func() bool {
	return func() bool {
		for _, n := range tn.nodes {
			for _, probed := range n.prober.Paths() {
				if probed.MTU != mtu {
					return false
				}
			}
			if !n.plan().Empty() {
				return false
			}
		}
		return true
	}
}

// setHopMTU sets the MTU of the bridge port to node 2, which then silently drops larger frames. The kernel lets through
// frames that are up to four bytes larger, to allow for a VLAN tag.
func (tn *testNetwork) setHopMTU(mtu int) {
	tn.tb.Helper()
	tn.bridge.do(func() {
		link, err := netlink.LinkByName("port2")
		if err == nil {
			err = netlink.LinkSetMTU(link, mtu)
		}
		if err != nil {
			tn.tb.Errorf("set MTU of the hop: %v", err)
		}
	})
}

// disableGSO makes the nodes segment packets before sending. Otherwise a large GSO packet would pass a hop whose MTU is
// too small for the packet's segments.
func (tn *testNetwork) disableGSO() {
	for _, n := range tn.nodes {
		n.do(func() {
			link, err := netlink.LinkByName("eth0")
			if err == nil {
				err = netlink.LinkSetGSOMaxSegs(link, 1)
			}
			if err != nil {
				tn.tb.Errorf("%s: %v", n.object.Name, err)
			}
		})
	}
}

// TestMTUBlackHoleIsDetectedAndAvoided lowers the MTU of a hop while a connection is open, and checks that the path MTU
// follows, that transfers succeed, and that the MTU recovers afterwards.
func TestMTUBlackHoleIsDetectedAndAvoided(t *testing.T) {
	for _, test := range []struct {
		family        overlay.Family
		underlay, hop int
	}{
		{overlay.IPv4, 1280, 1100}, {overlay.IPv4, 1500, 1390}, {overlay.IPv4, 9000, 1500},
		{overlay.IPv6, 1280, 1200}, {overlay.IPv6, 1500, 1280}, {overlay.IPv6, 9000, 8000},
	} {
		t.Run(fmt.Sprintf("%s %d over %d", test.family, test.underlay, test.hop), func(t *testing.T) {
			l := newTestNetwork(t, test.underlay)
			a, b := l.addNode(test.family), l.addNode(test.family)
			l.disableGSO()
			l.reconcile()
			a.startProber()
			b.startProber()
			limit := a.computeMesh().Routes[0].MTU
			l.reconcileUntil("the full MTU is found", l.allPathsHaveMTU(limit))
			open := a.openTCPConnection(b, podAddr(b.object.PodCIDRs[0]))
			l.setHopMTU(test.hop)
			overhead := map[overlay.Family]int{overlay.IPv4: 60, overlay.IPv6: 80}[test.family]
			fits := (test.hop - overhead) / 16 * 16
			elapsed := l.reconcileUntil("the lower MTU is found", l.allPathsHaveMTU(fits))
			t.Logf("found path MTU %d after %s", fits, elapsed.Round(time.Millisecond))
			size := 2 << 20
			if l.mode == wireguard.Kernel {
				size = 256 << 10
			}
			for i := range b.object.PodCIDRs {
				transferTCP(t, a, b, podAddr(b.object.PodCIDRs[i]), size)
				transferTCP(t, b, a, podAddr(a.object.PodCIDRs[i]), size)
			}
			open(size)
			l.setHopMTU(test.underlay)
			l.reconcileUntil("the full MTU is found again", l.allPathsHaveMTU(limit))
		})
	}
}

// openTCPConnection opens a TCP connection, and returns a function that later sends size bytes over it.
func (n *testNode) openTCPConnection(to *testNode, addr netip.Addr) func(size int) {
	tb := n.network.tb
	var listener *net.TCPListener
	var err error
	to.do(func() { listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(addr, 0))) })
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { listener.Close() })
	var conn *net.TCPConn
	n.do(func() { conn, err = net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr)) })
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { conn.Close() })
	return func(size int) {
		tb.Helper()
		received := make(chan int64, 1)
		go func() {
			other, err := listener.Accept()
			if err != nil {
				received <- 0
				return
			}
			defer other.Close()
			n, _ := io.Copy(io.Discard, other)
			received <- n
		}()
		conn.SetDeadline(time.Now().Add(testTimeout))
		if _, err := conn.Write(make([]byte, size)); err != nil {
			tb.Errorf("send on the open connection: %v", err)
		}
		conn.CloseWrite()
		if got := <-received; got != int64(size) {
			tb.Errorf("sent %d bytes on the open connection, but %d arrived", size, got)
		}
	}
}
