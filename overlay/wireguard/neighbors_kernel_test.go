//go:build kernel

package wireguard_test

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay/wireguard"
)

// neighborLink is a veth pair between a node and a neighbor, which the node reaches both directly and as a gateway.
type neighborLink struct {
	testing.TB
	node, neighbor *netnsThread
}

var (
	gateways          = []netip.Addr{netip.MustParseAddr("172.31.0.2"), netip.MustParseAddr("fd00:31::2")}
	ipsBehindGateways = []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("2001:db8:9::1")}
)

func newNeighborLink(tb testing.TB) *neighborLink {
	tb.Helper()
	s := &neighborLink{tb, newNetnsThread(tb), newNetnsThread(tb)}
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "eth0"
	s.node.do(func() {
		if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerNamespace: netlink.NsFd(s.neighbor.netnsFD)}); err != nil {
			tb.Errorf("make link: %v", err)
		}
	})
	for i, t := range []*netnsThread{s.node, s.neighbor} {
		t.do(func() {
			linkUp(tb, "eth0")
			addAddr(tb, "eth0", netip.MustParsePrefix(fmt.Sprintf("172.31.0.%d/16", i+1)))
			addAddr(tb, "eth0", netip.MustParsePrefix(fmt.Sprintf("fd00:31::%d/64", i+1)))
		})
	}
	s.node.do(func() {
		for i, cidr := range []string{"198.51.100.0/24", "2001:db8:9::/64"} {
			dst, _ := netlink.ParseIPNet(cidr)
			if err := netlink.RouteAdd(&netlink.Route{Dst: dst, Gw: gateways[i].AsSlice()}); err != nil {
				tb.Errorf("add route to %s: %v", cidr, err)
			}
		}
	})
	return s
}

func (l *neighborLink) waitFor(what string, condition func() bool) {
	l.Helper()
	for end := time.Now().Add(testTimeout); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			l.Fatalf("timed out after %s waiting until %s", testTimeout, what)
		}
	}
}

// neighborEntry returns the node's neighbor entry for addr, or the zero value.
func (l *neighborLink) neighborEntry(addr netip.Addr) (out netlink.Neigh) {
	l.Helper()
	l.node.do(func() {
		all, err := netlink.NeighList(0, netlink.FAMILY_ALL)
		if err != nil {
			l.Errorf("list neighbours: %v", err)
		}
		for _, n := range all {
			if n.IP.Equal(addr.AsSlice()) {
				out = n
			}
		}
	})
	return out
}

// send sends a UDP packet from the node, to trigger neighbor resolution. It ignores errors.
func (l *neighborLink) send(to netip.Addr) {
	l.node.do(func() { sendTo(to) })
}

func sendTo(to netip.Addr) {
	if conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9))); err == nil {
		_, _ = conn.Write([]byte("hello"))
		conn.Close()
	}
}

func (l *neighborLink) neighborMAC() (out net.HardwareAddr) {
	l.neighbor.do(func() {
		if link, err := netlink.LinkByName("eth0"); err == nil {
			out = link.Attrs().HardwareAddr
		}
	})
	return out
}

// setNeighborMAC changes the neighbor's MAC address.
func (l *neighborLink) setNeighborMAC(mac net.HardwareAddr) {
	l.Helper()
	l.neighbor.do(func() {
		link, err := netlink.LinkByName("eth0")
		if err == nil {
			err = netlink.LinkSetHardwareAddr(link, mac)
		}
		if err != nil {
			l.Errorf("change hardware address: %v", err)
		}
	})
}

func (l *neighborLink) pinNextHops(n *wireguard.NeighborPinner, destinations ...netip.Addr) {
	l.Helper()
	l.node.do(func() {
		if err := n.Pin(destinations); err != nil {
			l.Error(err)
		}
	})
}

// TestNeighborsAreRepinnedWithoutALookupAndFollowRouteChanges checks that the reuse of a lookup hides neither a deleted
// entry, nor a new IP, nor a new route.
func TestNeighborsAreRepinnedWithoutALookupAndFollowRouteChanges(t *testing.T) {
	s, revision := newNeighborLink(t), uint64(0)
	n := wireguard.NeighborPinner{Revision: func() uint64 { return revision }}
	first, second, gateway := netip.MustParseAddr("172.31.0.10"), netip.MustParseAddr("172.31.0.11"), netip.MustParseAddr("172.31.0.12")
	wantPinned := func(after string, addr netip.Addr, destinations ...netip.Addr) {
		t.Helper()
		if s.pinNextHops(&n, destinations...); s.neighborEntry(addr).Flags&netlink.NTF_EXT_LEARNED == 0 {
			t.Errorf("after %s: got entry %+v for %s, want a pinned one", after, s.neighborEntry(addr), addr)
		}
	}
	wantPinned("the first call", first, first)
	entry := s.neighborEntry(first)
	s.node.do(func() {
		if err := netlink.NeighDel(&entry); err != nil {
			t.Error(err)
		}
	})
	wantPinned("its deletion", first, first)
	wantPinned("a new IP", second, first, second)
	s.node.do(func() {
		if err := netlink.RouteAdd(&netlink.Route{Dst: netlink.NewIPNet(first.AsSlice()), Gw: gateway.AsSlice()}); err != nil {
			t.Error(err)
		}
	})
	revision++
	wantPinned("a new route", gateway, first, second)
}

// TestNextHopNeighborsArePinnedAndFollowMACChanges checks that the neighbor entries of gateways and on-link IPs are
// protected from eviction, whether or not they existed before. The kernel must still resolve them and follow a change
// of MAC address.
func TestNextHopNeighborsArePinnedAndFollowMACChanges(t *testing.T) {
	for _, initialState := range []string{"known before", "not known before"} {
		t.Run(initialState, func(t *testing.T) {
			s := newNeighborLink(t)
			if initialState == "known before" {
				for i, addr := range gateways {
					s.waitFor("the neighbour is known", func() bool { s.send(ipsBehindGateways[i]); return len(s.neighborEntry(addr).HardwareAddr) > 0 })
				}
			}
			var n wireguard.NeighborPinner
			onLink := netip.MustParseAddr("172.31.7.7")
			s.pinNextHops(&n, onLink, ipsBehindGateways[0], netip.MustParseAddr("127.0.0.1"))
			for _, addr := range append(gateways, onLink) {
				if got := s.neighborEntry(addr); got.Flags&netlink.NTF_EXT_LEARNED == 0 {
					t.Errorf("%s is not pinned: %+v", addr, got)
				}
			}
			for i, addr := range gateways {
				s.waitFor("the neighbour is resolved", func() bool {
					s.send(ipsBehindGateways[i])
					return s.neighborEntry(addr).HardwareAddr.String() == s.neighborMAC().String()
				})
			}
			mac := net.HardwareAddr{2, 0, 0, 0, 9, 9}
			s.setNeighborMAC(mac)
			// Retry, because the kernel ignores an update within a second of the previous one (locktime).
			s.waitFor("the neighbour is followed", func() bool {
				s.neighbor.do(func() { announceMAC(t, mac) })
				return s.neighborEntry(gateways[0]).HardwareAddr.String() == mac.String()
			})
			before := s.neighborEntry(gateways[0])
			s.pinNextHops(&n)
			if got := s.neighborEntry(gateways[0]); got.Flags&netlink.NTF_EXT_LEARNED == 0 || got.HardwareAddr.String() != before.HardwareAddr.String() {
				t.Errorf("after a second Keep, got gateway entry %+v, want it pinned with the same MAC", got)
			}
			if got := s.neighborEntry(onLink); got.Flags&netlink.NTF_EXT_LEARNED != 0 {
				t.Errorf("an entry that is no longer needed is still pinned: %+v", got)
			}
		})
	}
}

// announceMAC sends a gratuitous ARP reply with the neighbor's new MAC address.
func announceMAC(t *testing.T, mac net.HardwareAddr) {
	link, err := netlink.LinkByName("eth0")
	if err != nil {
		t.Error(err)
		return
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Error(err)
		return
	}
	defer unix.Close(fd)
	frame := append([]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, mac...)
	frame = append(frame, 8, 6, 0, 1, 8, 0, 6, 4, 0, 2)
	frame = append(append(frame, mac...), gateways[0].AsSlice()...)
	frame = append(append(frame, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff), gateways[0].AsSlice()...)
	if err := unix.Sendto(fd, frame, 0, &unix.SockaddrLinklayer{Ifindex: link.Attrs().Index}); err != nil {
		t.Error(err)
	}
}

// TestPinnedNeighborsSurviveFullTable fills the neighbor table from another namespace by sending to unused IPs.
// Neighbors that are protected from eviction (pinned) must still resolve, while some unpinned neighbors must fail. The
// table is shared by the whole machine, so the test runs only in a dedicated VM.
func TestPinnedNeighborsSurviveFullTable(t *testing.T) {
	if os.Getenv("KITH_WIREGUARD") != string(wireguard.Kernel) {
		t.Skip("NOT CHECKED here: it would fill the machine's table of neighbours; the stage of the guest does, with KITH_WIREGUARD=kernel")
	}
	const neighborsPerGroup = 20
	s, elsewhere := newNeighborLink(t), newNeighborLink(t)
	var kept, others []netip.Addr
	for i := range byte(neighborsPerGroup) {
		kept, others = append(kept, netip.AddrFrom4([4]byte{172, 31, 0, 10 + i})), append(others, netip.AddrFrom4([4]byte{172, 31, 0, 110 + i}))
	}
	for _, addr := range slices.Concat(kept, others) {
		s.neighbor.do(func() { addAddr(t, "eth0", netip.PrefixFrom(addr, 16)) })
	}
	var n, back wireguard.NeighborPinner
	s.pinNextHops(&n, kept...)
	// Pin the node's entry on the neighbor's side too. The neighbor needs that entry to reply, and it shares the same
	// full table.
	s.neighbor.do(func() {
		if err := back.Pin([]netip.Addr{netip.MustParseAddr("172.31.0.1")}); err != nil {
			t.Error(err)
		}
	})
	elsewhere.slowDownARPRetries()
	flood := func() {
		elsewhere.node.do(func() {
			for i := range 2048 {
				sendTo(netip.AddrFrom4([4]byte{172, 31, byte(1 + i/250), byte(1 + i%250)}))
			}
		})
	}
	s.waitFor("the table is full", func() bool { flood(); return elsewhere.neighborCount() >= 1000 })
	flood() // refill the entries that the kernel has evicted in the meantime
	for i := range kept {
		s.send(others[i])
		s.send(kept[i])
	}
	found := func(addr netip.Addr) bool {
		return s.neighborEntry(addr).HardwareAddr.String() == s.neighborMAC().String()
	}
	for _, addr := range kept {
		s.waitFor(addr.String()+" is found", func() bool { s.send(addr); return found(addr) })
	}
	if missing := slices.DeleteFunc(others, found); len(missing) == 0 {
		t.Error("all unpinned neighbors resolved too, so the table was not full")
	} else {
		t.Logf("of %d unpinned neighbors, %d did not resolve", neighborsPerGroup, len(missing))
	}
}

// slowDownARPRetries keeps unresolved entries in the neighbor table until the test ends, instead of for the default
// three seconds.
func (l *neighborLink) slowDownARPRetries() {
	l.node.do(func() {
		if err := writeNetSysctl("ipv4/neigh/eth0/retrans_time_ms", "600000"); err != nil {
			l.Error(err)
		}
	})
	l.Cleanup(func() { // free the entries now, because the kernel destroys the namespace only later
		l.node.do(func() {
			if err := netlink.LinkDel(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}); err != nil {
				l.Error(err)
			}
		})
	})
}

// neighborCount returns the number of IPv4 neighbor entries on the node.
func (l *neighborLink) neighborCount() (n int) {
	l.node.do(func() {
		all, err := netlink.NeighList(0, netlink.FAMILY_V4)
		if err != nil {
			l.Errorf("list neighbours: %v", err)
		}
		n = len(all)
	})
	return n
}
