//go:build kernel

package wireguard_test

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/checksum"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

// TestForgedICMPDoesNotLowerMTU injects ICMP errors that report a tiny MTU, as a pod could. Some errors quote a tunnel
// packet, and others quote another connection between the nodes. The kernel caches the forged MTU for ten minutes, but
// the route MTU and the TCP segment size must not change, and wireguard-go must not fragment.
func TestForgedICMPDoesNotLowerMTU(t *testing.T) {
	for _, test := range []struct {
		family    overlay.Family
		forgedMTU int
		ports     [2]uint16 // source and destination ports of the quoted packet
		source    string
	}{
		{overlay.IPv4, 576, [2]uint16{51820, 51820}, "192.0.2.99"}, {overlay.IPv4, 576, [2]uint16{51821, 9}, "172.31.0.2"},
		{overlay.IPv6, 1280, [2]uint16{51820, 51820}, "2001:db8::99"},
	} {
		t.Run(test.family.String()+" from "+test.source, func(t *testing.T) {
			l := newTestNetwork(t, 1500)
			a, b := l.addNode(test.family), l.addNode(test.family)
			l.reconcile()
			a.startProber()
			b.startProber()
			limit := a.computeMesh().Routes[0].MTU
			l.reconcileUntil("the full MTU is found", l.allPathsHaveMTU(limit))
			cachedMTU := l.forgeTooBig(a, b, tooBigError{netip.MustParseAddr(test.source), test.ports, test.forgedMTU})
			if l.mode == wireguard.Kernel && cachedMTU >= 1280 {
				// kernel WireGuard fragments to the cached MTU, so Kith deliberately adopts a cached MTU of 1280 or
				// more
				return
			}
			for range 2 { // repeat, so that the prober sees the forged MTU both as new and as already known
				a.updateProbeTargets()
				if got := a.prober.Paths()[0].MTU; got != limit {
					t.Fatalf("got path MTU %d, want %d", got, limit)
				}
			}
			l.reconcileUntil("the full MTU is still in use", l.allPathsHaveMTU(limit))
			pod := podAddr(b.object.PodCIDRs[0])
			if got, want := a.tcpSegmentSize(b, pod), limit-40; got > want || got < want-40 {
				t.Errorf("a segment has %d bytes, where %d fit", got, want)
			}
			if l.mode == wireguard.Kernel {
				return // kernel WireGuard fragments the packets, but they arrive
			}
			// Retry, because wireguard-go's new sockets are configured only after a short delay.
			l.reconcileUntil("packets leave unfragmented", func() bool {
				before := a.fragmentationCount()
				transferTCP(t, a, b, pod, 2<<20)
				return a.fragmentationCount() == before
			})
		})
	}
}

// TestGenuineICMPTriggersProbing checks that the MTU is lowered when a hop really has a smaller MTU and reports it by
// ICMP. The error itself is not trusted, but triggers the probes that find the MTU.
func TestGenuineICMPTriggersProbing(t *testing.T) {
	l := newTestNetwork(t, 1500)
	a, b := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	l.disableGSO()
	l.reconcile()
	a.startProber()
	b.startProber()
	l.reconcileUntil("the full MTU is found", l.allPathsHaveMTU(a.computeMesh().Routes[0].MTU))
	l.setHopMTU(1390)
	message := tooBigError{netip.MustParseAddr("192.0.2.99"), [2]uint16{51820, 51820}, 1390}
	l.forgeTooBig(a, b, message)
	l.forgeTooBig(b, a, message)
	elapsed := l.reconcileUntil("the lower MTU is found", func() bool {
		return !slices.ContainsFunc(l.nodes, func(n *testNode) bool {
			got := n.prober.Paths()[0].MTU
			return got > 1390-60 || got < 1280 || !n.plan().Empty()
		})
	})
	t.Logf("found the lower MTU after %s", elapsed.Round(time.Millisecond))
	transferTCP(t, a, b, podAddr(b.object.PodCIDRs[0]), 256<<10)
}

// TestLocalRouteAndLinkMTUsLimitUnderlayMTU checks that Device.UnderlayMTUFunc limits the underlay MTU to the MTU of a
// local route, or to the IPv6 link MTU that router advertisements set.
func TestLocalRouteAndLinkMTUsLimitUnderlayMTU(t *testing.T) {
	l := newTestNetwork(t, 1500)
	n := l.addNode(overlay.IPv4)
	n.do(func() {
		addAddr(t, "eth0", netip.MustParsePrefix("fd00:31::1/64"))
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			t.Fatal(err)
		}
		for to, mtu := range map[string]int{"172.31.0.9/32": 1400, "fd00:31::9/128": 1300} {
			dst, err := netlink.ParseIPNet(to)
			if err == nil {
				err = netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: dst, MTU: mtu})
			}
			if err != nil {
				t.Errorf("add route to %s: %v", to, err)
			}
		}
		if err := os.WriteFile("/proc/sys/net/ipv6/conf/eth0/mtu", []byte("1350"), 0); err != nil {
			t.Error(err)
		}
	})
	underlayMTUs := func(addr string) (limit, cachedMTU int) {
		n.do(func() {
			var err error
			if limit, cachedMTU, err = n.dev.UnderlayMTUFunc(9000)(netip.AddrPortFrom(netip.MustParseAddr(addr), 51820)); err != nil {
				t.Error(err)
			}
		})
		return limit, cachedMTU
	}
	for addr, want := range map[string]int{"172.31.0.2": 1500, "172.31.0.9": 1400, "fd00:31::2": 1350, "fd00:31::9": 1300} {
		if limit, cachedMTU := underlayMTUs(addr); limit != want || cachedMTU != want {
			t.Errorf("%s: got limit %d and cached MTU %d, want %d", addr, limit, cachedMTU, want)
		}
	}
}

// TestUnderlayMTUFollowsLinkMTUChanges checks that one function from Device.UnderlayMTUFunc, which the agent keeps
// while it runs, returns a link's current MTU.
func TestUnderlayMTUFollowsLinkMTUChanges(t *testing.T) {
	n := newTestNetwork(t, 1500).addNode(overlay.IPv4)
	underlayMTU := n.dev.UnderlayMTUFunc(9000)
	for _, want := range []int{1500, 1300, 1400} {
		n.do(func() {
			if err := netlink.LinkSetMTU(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}, want); err != nil {
				t.Error(err)
			}
		})
		for end := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
			var limit, cachedMTU int
			var err error
			n.do(func() { limit, cachedMTU, err = underlayMTU(netip.MustParseAddrPort("172.31.0.2:51820")) })
			if limit == want && cachedMTU == want {
				break
			}
			if time.Now().After(end) {
				t.Fatalf("got limit %d, cached MTU %d and error %v, want %d", limit, cachedMTU, err, want)
			}
		}
	}
}

// TestPathMTULookupDoesNotKeepThePreviousSource checks that a lookup selects its route without the source IP of the
// lookup before it, although both use one socket.
func TestPathMTULookupDoesNotKeepThePreviousSource(t *testing.T) {
	n := newTestNetwork(t, 1500).addNode(overlay.IPv4)
	n.do(func() {
		for _, addr := range []string{"127.0.0.1", "172.31.0.2"} { // a loopback source has no route to another host
			if _, _, err := n.dev.UnderlayMTUFunc(1500)(netip.AddrPortFrom(netip.MustParseAddr(addr), 51820)); err != nil {
				t.Error(err)
			}
		}
	})
}

// tooBigError describes an ICMP "fragmentation needed" or "packet too big" error.
type tooBigError struct {
	router netip.Addr
	ports  [2]uint16
	mtu    int
}

// forgeTooBig repeatedly sends n an ICMP error about its packets to another node, until n's kernel has cached the
// forged MTU. It returns the cached MTU, because Linux 7.3 raises a forged IPv4 MTU below 1280 to 1280.
func (tn *testNetwork) forgeTooBig(n, to *testNode, m tooBigError) int {
	tn.tb.Helper()
	own, other := n.object.InternalIPs[0], to.object.InternalIPs[0]
	var mac net.HardwareAddr
	n.do(func() {
		link, err := net.InterfaceByName("eth0")
		if err != nil {
			tn.tb.Fatal(err)
		}
		mac = link.HardwareAddr
	})
	frame := m.ethernetFrame(mac, own, other)
	port := "port" + n.object.Name[len("node"):]
	endpoint := netip.AddrPortFrom(other, 51820)
	for end := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
		tn.bridge.do(func() { tn.injectFrame(port, frame) })
		cachedMTU := 0
		n.do(func() { _, cachedMTU, _ = n.dev.UnderlayMTUFunc(tn.mtu)(endpoint) })
		if cachedMTU == m.mtu || cachedMTU == max(m.mtu, 1280) {
			return cachedMTU
		}
		if time.Now().After(end) {
			tn.tb.Fatalf("%s: the kernel's path MTU to %s is %d, want the forged %d", n.object.Name, other, cachedMTU, m.mtu)
		}
	}
}

// injectFrame sends an Ethernet frame out of a bridge port.
func (tn *testNetwork) injectFrame(port string, frame []byte) {
	link, err := netlink.LinkByName(port)
	if err != nil {
		tn.tb.Errorf("find %s: %v", port, err)
		return
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		tn.tb.Errorf("open packet socket: %v", err)
		return
	}
	defer unix.Close(fd)
	if err := unix.Sendto(fd, frame, 0, &unix.SockaddrLinklayer{Ifindex: link.Attrs().Index}); err != nil {
		tn.tb.Errorf("send frame: %v", err)
	}
}

func (e tooBigError) ethernetFrame(mac net.HardwareAddr, own, other netip.Addr) []byte {
	udp := binary.BigEndian.AppendUint16(nil, e.ports[0])
	udp = binary.BigEndian.AppendUint16(udp, e.ports[1])
	udp = append(udp, 5, 180, 0, 0)
	ether := slices.Concat(mac, []byte{2, 0, 0, 0, 0, 0x99})
	if own.Is4() {
		icmp := binary.BigEndian.AppendUint32([]byte{3, 4, 0, 0}, uint32(e.mtu))
		icmp = slices.Concat(icmp, ipv4Header(own, other, 17, 1460), udp)
		binary.BigEndian.PutUint16(icmp[2:], checksum.Of(icmp))
		return slices.Concat(ether, []byte{8, 0}, ipv4Header(e.router, own, 1, len(icmp)), icmp)
	}
	icmp := binary.BigEndian.AppendUint32([]byte{2, 0, 0, 0}, uint32(e.mtu))
	icmp = slices.Concat(icmp, ipv6Header(own, other, 17, 1460), udp)
	pseudo := slices.Concat(e.router.AsSlice(), own.AsSlice(), []byte{0, 0, 0, byte(len(icmp)), 0, 0, 0, 58}, icmp)
	binary.BigEndian.PutUint16(icmp[2:], checksum.Of(pseudo))
	return slices.Concat(ether, []byte{0x86, 0xdd}, ipv6Header(e.router, own, 58, len(icmp)), icmp)
}

func ipv4Header(from, to netip.Addr, protocol byte, size int) []byte {
	h := slices.Concat([]byte{0x45, 0, 0, 0, 0, 1, 0x40, 0, 64, protocol, 0, 0}, from.AsSlice(), to.AsSlice())
	binary.BigEndian.PutUint16(h[2:], uint16(20+size))
	binary.BigEndian.PutUint16(h[10:], checksum.Of(h))
	return h
}

func ipv6Header(from, to netip.Addr, protocol byte, size int) []byte {
	h := slices.Concat([]byte{0x60, 0, 0, 0, 0, 0, protocol, 64}, from.AsSlice(), to.AsSlice())
	binary.BigEndian.PutUint16(h[4:], uint16(size))
	return h
}

// tcpSegmentSize returns the maximum segment size of a new TCP connection from n to addr.
func (n *testNode) tcpSegmentSize(to *testNode, addr netip.Addr) int {
	tb := n.network.tb
	tb.Helper()
	var listener, conn = net.Listener(nil), net.Conn(nil)
	var err error
	to.do(func() { listener, err = net.Listen("tcp", netip.AddrPortFrom(addr, 0).String()) })
	if err != nil {
		tb.Fatal(err)
	}
	defer listener.Close()
	n.do(func() { conn, err = net.Dial("tcp", listener.Addr().String()) })
	if err != nil {
		tb.Fatal(err)
	}
	defer conn.Close()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		tb.Fatal(err)
	}
	size := 0
	if failed := raw.Control(func(fd uintptr) { size, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) }); failed != nil || err != nil {
		tb.Fatal(failed, err)
	}
	return size
}

// fragmentationCount returns how many packets the node has fragmented, or dropped because it could not fragment them.
func (n *testNode) fragmentationCount() int {
	n.network.tb.Helper()
	count := 0
	n.do(func() {
		four, err := os.ReadFile("/proc/thread-self/net/snmp")
		if err != nil {
			n.network.tb.Fatal(err)
		}
		six, err := os.ReadFile("/proc/thread-self/net/snmp6")
		if err != nil {
			n.network.tb.Fatal(err)
		}
		var names []string
		for line := range strings.Lines(string(four)) {
			fields := strings.Fields(line)
			if fields[0] == "Ip:" && names == nil {
				names = fields
			} else if fields[0] == "Ip:" {
				for i, name := range names {
					if name == "FragOKs" || name == "FragFails" {
						value, _ := strconv.Atoi(fields[i])
						count += value
					}
				}
			}
		}
		for line := range strings.Lines(string(six)) {
			if fields := strings.Fields(line); fields[0] == "Ip6FragOKs" || fields[0] == "Ip6FragFails" {
				value, _ := strconv.Atoi(fields[1])
				count += value
			}
		}
	})
	return count
}
