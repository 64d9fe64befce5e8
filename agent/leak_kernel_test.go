//go:build kernel

package agent

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// meshFaults are ways to break the mesh while a pod is sending. leaksWithoutGuard marks the faults for which only the
// guard (Kith's nftables rules against unencrypted pod traffic) prevents a leak. For these faults, the test removes the
// guard and expects a leak, which shows that it can detect leaks.
var meshFaults = []struct {
	name              string
	inject            func(*tunnelLab, *tunnelNode) error
	leaksWithoutGuard bool
}{
	{"device deleted", func(_ *tunnelLab, n *tunnelNode) error { return n.forEachMeshDevice(netlink.LinkDel) }, true},
	{"device set down", func(_ *tunnelLab, n *tunnelNode) error { return n.forEachMeshDevice(netlink.LinkSetDown) }, true},
	{"route deleted", func(t *tunnelLab, n *tunnelNode) error { return t.deleteMeshRoutes(n) }, true},
	{"route redirected to the underlay", func(t *tunnelLab, n *tunnelNode) error {
		return n.forEachPrefix(t.nodes[1].apiNode.PodCIDRs, func(to netip.Prefix) error { return netlink.RouteReplace(underlayRoute(to)) })
	}, true},
	{"more specific route to the underlay", func(t *tunnelLab, n *tunnelNode) error {
		var pods []netip.Prefix
		for _, addr := range t.nodes[1].attachment.Addresses {
			pods = append(pods, netip.PrefixFrom(addr, addr.BitLen()))
		}
		return n.forEachPrefix(pods, func(to netip.Prefix) error { return netlink.RouteReplace(underlayRoute(to)) })
	}, true},
	{"peer removed", func(t *tunnelLab, n *tunnelNode) error {
		var plan overlay.Plan
		for lane, key := range t.nodes[1].claim().Keys {
			plan.Steps = append(plan.Steps, overlay.RemovePeer{LaneRef: overlay.LaneRef{Lane: lane}, Key: key})
		}
		return n.do(func() error { return n.device.Apply(t.Context(), plan) })
	}, false},
	{"Node deleted", func(t *tunnelLab, n *tunnelNode) error {
		left := compilerNetwork(n.apiNode.Name, []overlay.Node{n.apiNode}, nil)
		left.ReleasedCIDRs = t.nodes[1].apiNode.PodCIDRs // keep guarding the deleted Node's pod CIDRs, as policy/enforce does
		if err := n.loadRuleset(t.Context(), t.rulesetWithoutPolicies(left)); err != nil {
			return err
		}
		if err := t.deleteMeshRoutes(n); err != nil {
			return err
		}
		sent := t.startSending() // Use new connections, because masquerading is decided on a connection's first packet.
		t.waitUntil("packets of new connections are sent", func() bool { return sent.Load() > 200 })
		return n.do(checkDropsAreForDeletedNode)
	}, true},
	{"wireguard-go killed", func(t *tunnelLab, n *tunnelNode) error {
		if t.mode == wireguard.Kernel {
			return nil
		}
		return syscall.Kill(n.wireGuardPID, syscall.SIGKILL)
	}, false},
}

// checkDropsAreForDeletedNode returns an error if the guard has counted no packet for a deleted Node, or has counted a
// packet under the cause that raises an alert.
func checkDropsAreForDeletedNode() error {
	counted, err := nft.NewCounterReader().Read()
	drops := map[compile.DropCause]uint64{}
	for _, c := range counted {
		drops[compile.DropCauseOf(c.Chain, c.Sets)] += c.Packets
	}
	if err == nil && (drops[compile.NodeDeleted] == 0 || drops[compile.CleartextOut] > 0) {
		return fmt.Errorf("got the drops %v, want %s and no %s", drops, compile.NodeDeleted, compile.CleartextOut)
	}
	return err
}

// TestPodTrafficNeverLeavesUnencrypted applies each of meshFaults while a pod sends to a remote pod. The node has a
// default route through the underlay, by which the packets would leak unless they are dropped.
func TestPodTrafficNeverLeavesUnencrypted(t *testing.T) {
	for _, leak := range meshFaults {
		t.Run(leak.name, func(t *testing.T) {
			l := newTunnelLab(t, wireGuardMode(t))
			n := l.nodes[0]
			mustDo(t, "load guard", n.loadRuleset(t.Context(), l.rulesetWithoutPolicies(l.compilerNetwork())))
			mustDo(t, "add default routes", n.forEachPrefix(defaultRoutes(), func(to netip.Prefix) error { return netlink.RouteAdd(underlayRoute(to)) }))
			sent, seen := l.startPodTraffic(), l.countLeakedPackets()
			mustDo(t, leak.name, leak.inject(l, n))
			before := sent.Load()
			l.waitUntil("packets are sent", func() bool { return sent.Load() > before+200 })
			if n := seen.String(); n != zeroPacketCountsText {
				t.Fatalf("got %s with pod addresses on the underlay, want none", n)
			}
			mustDo(t, "remove the guard", n.loadRuleset(t.Context(), ruleset.Ruleset{}))
			if leak.leaksWithoutGuard {
				l.waitUntil("pod packets appear on the underlay without the guard", func() bool { return seen[0].Load() > 0 && seen[1].Load() > 0 })
				return
			}
			before = sent.Load()
			l.waitUntil("packets are sent", func() bool { return sent.Load() > before+200 })
			if n := seen.String(); n != zeroPacketCountsText {
				t.Errorf("got %s with pod addresses on the underlay without the guard: set leaksWithoutGuard", n)
			}
		})
	}
}

// packetCounts counts IPv4 (index 0) and IPv6 (index 1) packets.
type packetCounts [2]atomic.Int64

const zeroPacketCountsText = "0 packets of IPv4 and 0 of IPv6"

func (c *packetCounts) String() string {
	return fmt.Sprintf("%d packets of IPv4 and %d of IPv6", c[0].Load(), c[1].Load())
}

// deleteMeshRoutes deletes n's routes to the second node's pod CIDRs.
func (t *tunnelLab) deleteMeshRoutes(n *tunnelNode) error {
	return n.forEachPrefix(t.nodes[1].apiNode.PodCIDRs, func(to netip.Prefix) error {
		return netlink.RouteDel(&netlink.Route{Dst: ipNet(to), Scope: netlink.SCOPE_LINK})
	})
}

// compilerNetwork returns the policy compiler's description of both nodes, with the first node as the local one.
func (t *tunnelLab) compilerNetwork() compile.Network {
	return compilerNetwork(t.nodes[0].apiNode.Name, []overlay.Node{t.nodes[0].apiNode, t.nodes[1].apiNode}, nil)
}

// rulesetWithoutPolicies returns the ruleset that the first node's agent would load in a cluster without policies.
func (t *tunnelLab) rulesetWithoutPolicies(network compile.Network) ruleset.Ruleset {
	n := t.nodes[0]
	return compiletest.Compile(compiletest.Input{
		Pods:        []identity.Pod{tunnelPod(n.apiNode.Name, "tunnel", n.attachment.Addresses...)},
		Namespaces:  []identity.Namespace{{Name: tunnelPodNamespace}},
		Attachments: []compile.Attachment{enforce.ConvertAttachment(n.attachment)},
		Network:     network,
	})
}

// forEachMeshDevice calls act for both WireGuard devices, in the node's network namespace.
func (n *tunnelNode) forEachMeshDevice(act func(netlink.Link) error) error {
	return n.do(func() error {
		for _, name := range compile.Devices {
			link, err := netlink.LinkByName(name)
			if err != nil {
				return err
			}
			if err := act(link); err != nil {
				return err
			}
		}
		return nil
	})
}

// forEachPrefix calls act for each prefix, in the node's network namespace.
func (n *tunnelNode) forEachPrefix(to []netip.Prefix, act func(netip.Prefix) error) error {
	return n.do(func() error {
		for _, p := range to {
			if err := act(p); err != nil {
				return fmt.Errorf("%s: %w", p, err)
			}
		}
		return nil
	})
}

func defaultRoutes() []netip.Prefix { return kithtest.Prefixes("0.0.0.0/0", "::/0") }

// underlayRoute returns a route to a prefix through the second node's underlay address.
func underlayRoute(to netip.Prefix) *netlink.Route {
	family := 0
	if to.Addr().Is6() {
		family = 1
	}
	return &netlink.Route{Dst: ipNet(to), Gw: underlayAddrs(2)[family].AsSlice()}
}

func (t *tunnelLab) waitUntil(what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(tunnelTimeout); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after %s waiting until %s", tunnelTimeout, what)
		}
	}
}

// startPodTraffic sends UDP packets from the pod on node 0 to the pod on node 1, over IPv4 and IPv6, until the test
// ends. It returns once packets arrive. The returned counter keeps growing: it is incremented after each pair of one
// IPv4 and one IPv6 packet.
func (t *tunnelLab) startPodTraffic() *atomic.Int64 {
	t.Helper()
	var listeners []*net.UDPConn
	for _, addr := range t.nodes[1].attachment.Addresses {
		mustDo(t, "listen", t.nodes[1].pod.do(func() error {
			conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, podTrafficPort)))
			listeners = append(listeners, conn)
			return err
		}))
	}
	sent := t.startSending()
	for _, conn := range listeners {
		t.Cleanup(func() { conn.Close() })
		_ = conn.SetReadDeadline(time.Now().Add(tunnelTimeout))
		_, err := conn.Read(make([]byte, 100))
		mustDo(t, "receive a packet through the tunnel", err)
	}
	return sent
}

const podTrafficPort = 9

// startSending makes the first node's pod send to the second node's pod on new UDP sockets. It returns the number of
// packets sent per IP family as a live counter.
func (t *tunnelLab) startSending() *atomic.Int64 {
	t.Helper()
	var conns []*net.UDPConn
	for _, addr := range t.nodes[1].attachment.Addresses {
		mustDo(t, "dial", t.nodes[0].pod.do(func() error {
			conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, podTrafficPort)))
			conns = append(conns, conn)
			return err
		}))
	}
	t.Cleanup(func() {
		for _, conn := range conns {
			conn.Close()
		}
	})
	var sent atomic.Int64
	go func() {
		for t.Context().Err() == nil {
			for _, conn := range conns {
				_, _ = conn.Write([]byte("in clear?"))
			}
			sent.Add(1)
			time.Sleep(2 * time.Millisecond)
		}
	}()
	return &sent
}

// countLeakedPackets counts the packets with a pod's source or destination address that reach the second node on the
// underlay link.
func (t *tunnelLab) countLeakedPackets() *packetCounts {
	t.Helper()
	var seen packetCounts
	for family, protocol := range []uint16{unix.ETH_P_IP, unix.ETH_P_IPV6} {
		fd := t.openUnderlayCapture(protocol)
		done := make(chan struct{})
		go func() {
			defer close(done)
			packet := make([]byte, 2048)
			for t.Context().Err() == nil {
				if n, _, err := unix.Recvfrom(fd, packet, 0); err == nil && t.hasPodAddress(packet[:n]) {
					seen[family].Add(1)
				}
			}
		}()
		t.Cleanup(func() {
			<-done
			unix.Close(fd)
		})
	}
	return &seen
}

// openUnderlayCapture opens a packet socket on the second node's end of the underlay link. The protocol is set only by
// bind: a socket created with a protocol would at first capture all devices, including decrypted packets from the
// tunnel.
func (t *tunnelLab) openUnderlayCapture(protocol uint16) (fd int) {
	t.Helper()
	mustDo(t, "sniff", t.nodes[1].do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		wait := unix.NsecToTimeval(int64(100 * time.Millisecond))
		if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &wait); err != nil {
			return err
		}
		network := protocol<<8 | protocol>>8 // network byte order
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: network, Ifindex: link.Attrs().Index})
	}))
	return fd
}

func (t *tunnelLab) hasPodAddress(packet []byte) bool {
	at, size := []int{12, 16}, 4
	if len(packet) >= 40 && packet[0]>>4 == 6 {
		at, size = []int{8, 24}, 16
	}
	if len(packet) < 20 {
		return false
	}
	for _, i := range at {
		addr, _ := netip.AddrFromSlice(packet[i : i+size])
		for _, n := range t.nodes {
			if slices.ContainsFunc(n.apiNode.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(addr) }) {
				return true
			}
		}
	}
	return false
}
