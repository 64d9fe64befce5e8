//go:build kernel

package wireguard_test

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/wireguard"
)

// newThreeNodeMesh returns a configured mesh of three nodes that run echo servers.
func newThreeNodeMesh(tb testing.TB, family overlay.Family, underlayMTU int) *testNetwork {
	tb.Helper()
	l := newTestNetwork(tb, underlayMTU)
	for range 3 {
		l.addNode(family).startEchoServers()
	}
	l.reconcile()
	return l
}

func TestDeviceUsesRequestedMode(t *testing.T) {
	l := newTestNetwork(t, 1500)
	n := l.addNode(overlay.IPv4)
	if n.dev.Mode() != l.mode {
		t.Errorf("got mode %s, want %s", n.dev.Mode(), l.mode)
	}
	if l.mode == wireguard.Kernel {
		if mode, err := wireguard.DetectMode(); err != nil || mode != wireguard.Kernel {
			t.Errorf("probe: %s, %v", mode, err)
		}
	}
}

//kith:quick
//kith:guest
func TestMeshCarriesIPv4AndIPv6(t *testing.T) {
	for _, family := range []overlay.Family{overlay.IPv4, overlay.IPv6} {
		t.Run(family.String(), func(t *testing.T) {
			l := newThreeNodeMesh(t, family, 1500)
			l.mustReachAll()
			for _, n := range l.nodes {
				if plan := n.plan(); !plan.Empty() {
					t.Errorf("%s has a plan without a change:\n%s", n.object.Name, plan)
				}
			}
		})
	}
}

//kith:quick
//kith:guest
func TestRestartedAgentFindsNothingToChange(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	l.mustReachAll()
	n := l.nodes[0]
	n.openDevice()
	if plan := n.plan(); !plan.Empty() {
		t.Errorf("new agent would change:\n%s", plan)
	}
}

func TestPeerRemovedWithItsNode(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	a, b, c := l.nodes[0], l.nodes[1], l.nodes[2]
	mustReach(t, a, podAddr(c.object.PodCIDRs[0]))
	l.nodes = l.nodes[:2]
	a.reconcile()
	if a.reaches(podAddr(c.object.PodCIDRs[0]), 2*time.Second) {
		t.Error("a removed node is still reached")
	}
	mustReach(t, a, podAddr(b.object.PodCIDRs[0]))
}

func TestEndpointChangeUpdatesBothDevices(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	a, b := l.nodes[0], l.nodes[1]
	pod := podAddr(b.object.PodCIDRs[0])
	mustReach(t, a, pod)
	moved := netip.MustParseAddr("172.31.0.102")
	b.changeUnderlayIP(moved)
	b.claim.Endpoints = []netip.AddrPort{netip.AddrPortFrom(moved, 51820)}
	if plan := a.plan(); len(plan.Steps) != claim.Lanes || !strings.Contains(plan.String(), "endpoint 172.31.0.102:51820") {
		t.Errorf("plan is not one endpoint for each lane:\n%s", plan)
	}
	a.reconcile()
	mustReach(t, a, pod)
}

// changeUnderlayIP replaces the node's underlay IP.
func (n *testNode) changeUnderlayIP(to netip.Addr) {
	n.do(func() {
		addAddr(n.network.tb, "eth0", netip.PrefixFrom(to, 24))
		link, err := netlink.LinkByName("eth0")
		if err == nil {
			old := &net.IPNet{IP: n.object.InternalIPs[0].AsSlice(), Mask: net.CIDRMask(24, 32)}
			err = netlink.AddrDel(link, &netlink.Addr{IPNet: old})
		}
		if err != nil {
			n.network.tb.Errorf("renumber: %v", err)
		}
		// Add the new IP again, because the kernel deletes a subnet's secondary addresses along with its primary
		// address.
		netlink.AddrReplace(link, &netlink.Addr{IPNet: &net.IPNet{IP: to.AsSlice(), Mask: net.CIDRMask(24, 32)}})
	})
}

func TestRoamedEndpointIsNotReverted(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	a, b := l.nodes[0], l.nodes[1]
	mustReach(t, b, podAddr(a.object.PodCIDRs[0]))
	roamed := netip.MustParseAddr("172.31.0.102")
	b.changeUnderlayIP(roamed)
	mustReach(t, b, podAddr(a.object.PodCIDRs[0]))
	peers, err := a.dev.Peers(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range peers {
		if p.Key == b.publicKeys()[0] && (p.Endpoint.Addr() != roamed || p.LastHandshake.IsZero() || p.ReceivedBytes == 0) {
			t.Errorf("status of the peer that roamed: %+v", p)
		}
	}
	if plan := a.plan(); !plan.Empty() {
		t.Errorf("got a plan after roaming, want none:\n%s", plan)
	}
}

// TestEndpointMovesBetweenNetworksAndBack moves a node's endpoint to a second network and back. After each move, the
// node's own packets must not make its peer roam back to the old address.
func TestEndpointMovesBetweenNetworksAndBack(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	a, b := l.nodes[0], l.nodes[1]
	first, second := b.object.InternalIPs[0], netip.MustParseAddr("172.30.0.2")
	a.do(func() { addAddr(t, "eth0", netip.MustParsePrefix("172.30.0.1/24")) })
	b.do(func() { addAddr(t, "eth0", netip.PrefixFrom(second, 24)) })
	mustReach(t, a, podAddr(b.object.PodCIDRs[0]))
	peer := func(at, of *testNode) overlay.PeerStatus {
		t.Helper()
		peers, err := at.dev.Peers(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return peers[slices.IndexFunc(peers, func(p overlay.PeerStatus) bool { return p.Key == of.publicKeys()[0] })]
	}
	for _, to := range []netip.Addr{second, first} {
		before := peer(b, a).ReceivedBytes
		b.claim.Endpoints = []netip.AddrPort{netip.AddrPortFrom(to, 51820)}
		a.reconcile()
		for end := time.Now().Add(time.Minute); peer(b, a).ReceivedBytes == before; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("the node received nothing from its peer after moving to %s", to)
			}
		}
		mustReach(t, b, podAddr(a.object.PodCIDRs[0]))
		if got := peer(a, b).Endpoint.Addr(); got != to {
			t.Errorf("the peer sends to %s, want %s", got, to)
		}
	}
}

// startEchoLoop sends echo requests to an address continuously. The returned function stops it and reports the counts.
func startEchoLoop(n *testNode, to netip.Addr) (stop func() (sent, lost int)) {
	conn, err := n.dialEcho(to)
	if err != nil {
		n.network.tb.Fatal(err)
	}
	quit, done := make(chan struct{}), make(chan struct{})
	var sent, lost int
	go func() {
		defer close(done)
		for {
			select {
			case <-quit:
				return
			default:
			}
			sent++
			if !echoRoundTrip(conn, 5*time.Second) {
				lost++
			}
		}
	}()
	return func() (int, int) {
		close(quit)
		<-done
		conn.Close()
		return sent, lost
	}
}

func TestMovingCIDRDoesNotInterruptOtherTraffic(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	a, b, c := l.nodes[0], l.nodes[1], l.nodes[2]
	extra := netip.MustParsePrefix("10.244.99.0/24")
	for _, n := range []*testNode{b, c} {
		n.do(func() { addAddr(t, "lo", netip.PrefixFrom(podAddr(extra), 32)) })
		n.startEchoServer(podAddr(extra))
	}
	b.object.PodCIDRs = append(b.object.PodCIDRs, extra)
	l.reconcile()
	mustReach(t, a, podAddr(extra))
	mustReach(t, a, podAddr(b.object.PodCIDRs[0]))
	stop := startEchoLoop(a, podAddr(b.object.PodCIDRs[0]))
	received := a.receivedBytesFrom(b)
	for range 10 {
		b.object.PodCIDRs = b.object.PodCIDRs[:2]
		c.object.PodCIDRs = append(c.object.PodCIDRs, extra)
		l.reconcile()
		mustReach(t, a, podAddr(extra))
		c.object.PodCIDRs = c.object.PodCIDRs[:2]
		a.reconcile()
		b.object.PodCIDRs = append(b.object.PodCIDRs, extra)
		l.reconcile()
		mustReach(t, a, podAddr(extra))
	}
	sent, lost := stop()
	t.Logf("%d packets while a CIDR moved 20 times, %d lost", sent, lost)
	if lost > 0 || sent < 20 {
		t.Errorf("%d of %d packets to the peer that keeps its CIDR were lost", lost, sent)
	}
	if a.receivedBytesFrom(b) <= received {
		t.Error("the replies did not come through the tunnel")
	}
}

func (n *testNode) receivedBytesFrom(from *testNode) int64 {
	peers, err := n.dev.Peers(context.Background())
	if err != nil {
		n.network.tb.Fatal(err)
	}
	for _, p := range peers {
		if p.Key == from.publicKeys()[0] {
			return p.ReceivedBytes
		}
	}
	return 0
}

// awaitChangeAndReconcile waits for a Changed notification that leads to a non-empty plan, and then reconciles.
func (n *testNode) awaitChangeAndReconcile(what string) {
	n.network.tb.Helper()
	for end := time.After(testTimeout); ; {
		select {
		case <-n.dev.Changed():
		case <-end:
			n.network.tb.Fatalf("%s: Changed did not fire", what)
		}
		if plan := n.plan(); !plan.Empty() {
			n.network.tb.Logf("%s:\n%s", what, plan)
			n.reconcile()
			return
		}
	}
}

// drainChanges consumes the notifications caused by the node's own changes. Like an agent, it reconciles after each
// notification, because the kernel may have been partway through a change when the previous notification was handled.
func (n *testNode) drainChanges() {
	for {
		select {
		case <-n.dev.Changed():
			if plan := n.plan(); !plan.Empty() {
				n.reconcile()
			}
		case <-time.After(200 * time.Millisecond):
			return
		}
	}
}

func TestExternalChangesAreReverted(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	a, b := l.nodes[0], l.nodes[1]
	pod := podAddr(b.object.PodCIDRs[0])
	mustReach(t, a, pod)
	for what, remove := range map[string]func(link netlink.Link) error{
		"device deleted":  netlink.LinkDel,
		"device set down": netlink.LinkSetDown,
		"MTU changed":     func(link netlink.Link) error { return netlink.LinkSetMTU(link, 1300) },
		"group lost":      func(link netlink.Link) error { return netlink.LinkSetGroup(link, 0) },
		"address deleted": func(link netlink.Link) error {
			own := overlay.MeshAddress(a.object.PodCIDRs[0])
			return netlink.AddrDel(link, &netlink.Addr{IPNet: &net.IPNet{IP: own.AsSlice(), Mask: net.CIDRMask(32, 32)}})
		},
		"route deleted": func(link netlink.Link) error {
			dst := &net.IPNet{IP: b.object.PodCIDRs[0].Addr().AsSlice(), Mask: net.CIDRMask(24, 32)}
			return netlink.RouteDel(&netlink.Route{Dst: dst, LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK})
		},
		"unreachable route deleted": func(netlink.Link) error {
			dst := &net.IPNet{IP: a.object.PodCIDRs[0].Addr().AsSlice(), Mask: net.CIDRMask(24, 32)}
			return netlink.RouteDel(&netlink.Route{Dst: dst, Type: unix.RTN_UNREACHABLE})
		},
		"strict reverse path filter": func(netlink.Link) error { return writeNetSysctl("ipv4/conf/"+a.devices[0]+"/rp_filter", "1") },
		"strict filter for all":      func(netlink.Link) error { return writeNetSysctl("ipv4/conf/all/rp_filter", "1") },
		"device does not forward":    func(netlink.Link) error { return writeNetSysctl("ipv4/conf/"+a.devices[1]+"/forwarding", "0") },
	} {
		a.drainChanges()
		a.do(func() {
			link, err := netlink.LinkByName(a.devices[0])
			if err == nil {
				err = remove(link)
			}
			if err != nil {
				t.Errorf("%s: %v", what, err)
			}
		})
		start := time.Now()
		a.awaitChangeAndReconcile(what)
		t.Logf("%s: restored in %s", what, time.Since(start).Round(time.Millisecond))
		mustReach(t, a, pod)
	}
}

// writeNetSysctl writes a sysctl below /proc/sys/net in the current network namespace.
func writeNetSysctl(path, value string) error {
	return os.WriteFile("/proc/sys/net/"+path, []byte(value), 0o600)
}

func TestTunnelRecoversAfterWireGuardGoRestart(t *testing.T) {
	l := newThreeNodeMesh(t, overlay.IPv4, 1500)
	l.requireMode(wireguard.Userspace)
	a, b := l.nodes[0], l.nodes[1]
	pod := podAddr(b.object.PodCIDRs[0])
	mustReach(t, a, pod)
	mustReach(t, b, podAddr(a.object.PodCIDRs[0]))
	index := a.linkIndex()
	for range 3 {
		a.drainChanges()
		killProcess(a.process)
		if left := a.linkIndex(); left != index {
			t.Fatalf("the interface changed from %d to %d", index, left)
		}
		start := time.Now()
		a.startWireGuardGo()
		a.awaitChangeAndReconcile("process restarted")
		mustReach(t, b, podAddr(a.object.PodCIDRs[0]))
		t.Logf("the other node got a reply %s after the start", time.Since(start).Round(time.Millisecond))
		mustReach(t, a, pod)
		// The recovery must take less than 15 seconds, because after that the other node would start a new handshake
		// anyway.
		if d := time.Since(start); d > 12*time.Second {
			t.Errorf("restart took %s", d)
		}
	}
	if left := a.linkIndex(); left != index {
		t.Errorf("the interface changed from %d to %d", index, left)
	}
}

func (n *testNode) linkIndex() (index int) {
	n.do(func() {
		link, err := netlink.LinkByName(n.devices[0])
		if err != nil {
			n.network.tb.Errorf("find device: %v", err)
			return
		}
		index = link.Attrs().Index
	})
	return index
}

func TestErrorMentionsMissingWireGuardGoProcess(t *testing.T) {
	l := newTestNetwork(t, 1500)
	l.requireMode(wireguard.Userspace)
	n := l.addNode(overlay.IPv4)
	n.reconcile()
	killProcess(n.process)
	var err error
	plan := n.plan()
	n.do(func() { err = n.dev.Apply(context.Background(), plan) })
	if err == nil || !strings.Contains(err.Error(), "is kith-wireguard running?") {
		t.Errorf("got error %v, want one that names kith-wireguard", err)
	}
}
