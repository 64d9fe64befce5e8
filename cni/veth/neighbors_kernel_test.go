//go:build kernel

package veth

import (
	"encoding/binary"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/checksum"
)

// spoofedIPCount is the number of distinct unused IPs that each test sends packets from or to. It stays well below
// 1,024, the default size of the neighbor table, because all network namespaces share that table.
const spoofedIPCount = 200

// TestPodCannotFillNodeNeighborTable makes a pod send, from unused IPs, every ARP and NDP message that can create a
// neighbor entry. The node must create none.
func TestPodCannotFillNodeNeighborTable(t *testing.T) {
	l := setUpNode(t)
	// The node must create no entries even if it accepts unsolicited ARP replies.
	run(t, "sysctl", "-qw", "net.ipv4.conf.all.arp_accept=1")
	defer run(t, "sysctl", "-qw", "net.ipv4.conf.all.arp_accept=0")
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	expectFloodIgnored(t, a, spoofedFrameBuilders(a))
	for _, addr := range a.Addresses {
		run(t, "ping", "-c1", "-W20", addr.String())
	}
}

// TestLegacyVethsCannotFillNeighborTableOnceARPIsIgnored covers veths that an older agent created without NOARP. After
// IgnoreARP, ARP from the pod must create no neighbor entries, and the permanent entries must remain.
func TestLegacyVethsCannotFillNeighborTableOnceARPIsIgnored(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2")
	mustCreate(t, l, a)
	run(t, "ip", "link", "set", a.HostInterface, "arp", "on")
	run(t, "sysctl", "-qw", "net.ipv4.conf."+a.HostInterface+".arp_ignore=0")
	run(t, "ip", "neigh", "replace", "10.1.0.2", "dev", a.HostInterface, "lladdr", a.PodMAC.String(), "nud", "permanent")
	before := run(t, "ip", "neigh")
	if err := l.IgnoreARP(t.Context()); err != nil {
		t.Fatal(err)
	}
	if after := run(t, "ip", "neigh"); after != before {
		t.Errorf("neighbor entries changed from\n%sto\n%s", before, after)
	}
	// Send only ARP. On a real node, Kith's nftables rules drop NDP from all pods, but this test does not install them.
	arp := spoofedFrameBuilders(a)
	maps.DeleteFunc(arp, func(name string, _ func(int) []byte) bool { return !strings.Contains(name, "ARP") })
	expectFloodIgnored(t, a, arp)
}

// spoofedFrameBuilders returns a function for each ARP and NDP message type that could create a neighbor entry. Each
// function builds a frame from the nth unused IP.
func spoofedFrameBuilders(a cni.Attachment) map[string]func(n int) []byte {
	mac := net.HardwareAddr(a.PodMAC[:])
	return map[string]func(n int) []byte{
		"ARP requests":             func(n int) []byte { return arpFrame(1, mac, unusedIPv4(n), netip.MustParseAddr("192.0.2.1")) },
		"ARP replies":              func(n int) []byte { return arpFrame(2, mac, unusedIPv4(n), netip.MustParseAddr("192.0.2.1")) },
		"gratuitous ARP":           func(n int) []byte { return arpFrame(1, mac, unusedIPv4(n), unusedIPv4(n)) },
		"neighbour solicitations":  func(n int) []byte { return ndpFrame(135, mac, unusedIPv6("fd99::", n)) },
		"neighbour advertisements": func(n int) []byte { return forgedAdvertisement(unusedIPv6("fd99::", n), mac) },
		"router solicitations":     func(n int) []byte { return ndpFrame(133, mac, unusedIPv6("fd99::", n)) },
		"router advertisements":    func(n int) []byte { return ndpFrame(134, mac, unusedIPv6("fe80::", n)) },
	}
}

// expectFloodIgnored sends each type of frame from the pod, and checks that the node creates no neighbor entries.
func expectFloodIgnored(t *testing.T, a cni.Attachment, messages map[string]func(n int) []byte) {
	t.Helper()
	for name, message := range messages {
		var frames [][]byte
		for n := range spoofedIPCount {
			frames = append(frames, message(n))
		}
		received := rxPacketCounter(t, a.HostInterface)
		sendFromSandbox(t, a.Netns, frames)
		for end := time.Now().Add(20 * time.Second); received() < uint64(len(frames)); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("the frames do not reach the node")
			}
		}
		if got := countDynamicNeighbors(t, a.HostInterface); got != 0 {
			t.Errorf("%d %s from unused IPs: got %d neighbor entries on the node, want 0", spoofedIPCount, name, got)
		}
		run(t, "ip", "neigh", "flush", "dev", a.HostInterface)
	}
}

// countDynamicNeighbors counts the interface's entries that use capacity in the neighbor table. Permanent entries are
// exempt from the limit, and NOARP entries can be evicted immediately.
func countDynamicNeighbors(t *testing.T, name string) int {
	t.Helper()
	link, err := netlink.LinkByName(name)
	if err != nil {
		t.Fatal(err)
	}
	all, err := netlink.NeighList(link.Attrs().Index, netlink.FAMILY_ALL)
	if err != nil {
		t.Fatal(err)
	}
	return len(slices.DeleteFunc(all, func(n netlink.Neigh) bool {
		return n.State&(netlink.NUD_PERMANENT|netlink.NUD_NOARP) != 0
	}))
}

// TestUnprivilegedPodCannotFillNeighborTable makes a pod send UDP to unused on-link IPs, which needs no capability.
// Without NOARP, the kernel would try to resolve each IP, and add entries to the neighbor table that all namespaces
// share.
func TestUnprivilegedPodCannotFillNeighborTable(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	var got int
	err := ns.WithNetNSPath(a.Netns, func(ns.NetNS) error {
		err := sendToUnusedIPs(a.IfName)
		if err == nil {
			got = countDynamicNeighbors(t, a.IfName)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if got != 0 {
		t.Errorf("got %d neighbor entries in the pod, want 0", got)
	}
	for _, addr := range []string{"192.0.2.1", "2001:db8::1"} {
		runInNetns(t, a.Netns, "ping", "-c1", "-W20", addr)
	}
}

// sendToUnusedIPs sends UDP packets to unused IPs as if they were on the device's link.
func sendToUnusedIPs(device string) error {
	link, err := netlink.LinkByName(device)
	if err != nil {
		return err
	}
	fd4, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd4)
	fd6, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd6)
	err = errors.Join(
		unix.BindToDevice(fd4, device),
		unix.SetsockoptInt(fd4, unix.SOL_SOCKET, unix.SO_DONTROUTE, 1),
	)
	for n := range spoofedIPCount {
		to4 := &unix.SockaddrInet4{Port: 9, Addr: unusedIPv4(n).As4()}
		to6 := &unix.SockaddrInet6{Port: 9, Addr: unusedIPv6("fe80::", n).As16(), ZoneId: uint32(link.Attrs().Index)}
		err = errors.Join(err, unix.Sendto(fd4, []byte("kith"), 0, to4), unix.Sendto(fd6, []byte("kith"), 0, to6))
	}
	return err
}

func unusedIPv4(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 66, byte(n >> 8), byte(n)}) }

func unusedIPv6(network string, n int) netip.Addr {
	addr := netip.MustParseAddr(network).As16()
	binary.BigEndian.PutUint16(addr[14:], uint16(n)+0x100)
	return netip.AddrFrom16(addr)
}

// arpFrame returns a broadcast ARP request (operation 1) or reply (operation 2).
func arpFrame(operation byte, mac net.HardwareAddr, sender, target netip.Addr) []byte {
	frame := slices.Concat([]byte{255, 255, 255, 255, 255, 255}, mac, []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, operation})
	return slices.Concat(frame, mac, sender.AsSlice(), make([]byte, 6), target.AsSlice())
}

// ndpFrame returns a router solicitation (ICMPv6 type 133), a router advertisement (134) or a neighbor solicitation for
// the node's IP (135), addressed to all nodes.
func ndpFrame(kind byte, mac net.HardwareAddr, source netip.Addr) []byte {
	allNodes := netip.MustParseAddr("ff02::1")
	message := []byte{kind, 0, 0, 0}
	switch kind {
	case 133:
		message = append(message, 0, 0, 0, 0)
	case 134:
		message = append(message, 64, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
	default:
		message = slices.Concat(message, []byte{0, 0, 0, 0}, netip.MustParseAddr("2001:db8::1").AsSlice())
	}
	message = slices.Concat(message, []byte{1, 1}, mac)
	pseudo := slices.Concat(source.AsSlice(), allNodes.AsSlice(), []byte{0, 0, 0, byte(len(message)), 0, 0, 0, 58}, message)
	binary.BigEndian.PutUint16(message[2:], checksum.Of(pseudo))
	header := slices.Concat([]byte{0x60, 0, 0, 0, 0, byte(len(message)), 58, 255}, source.AsSlice(), allNodes.AsSlice())
	return slices.Concat([]byte{0x33, 0x33, 0, 0, 0, 1}, mac, []byte{0x86, 0xdd}, header, message)
}

func TestBothVethEndsHaveARPDisabled(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2")
	mustCreate(t, l, a)
	for where, out := range map[string]string{
		"host": run(t, "ip", "link", "show", a.HostInterface), "pod": runInNetns(t, a.Netns, "ip", "link", "show", a.IfName),
	} {
		if !strings.Contains(out, "NOARP") {
			t.Errorf("the %s side lacks NOARP: %s", where, out)
		}
	}
}
