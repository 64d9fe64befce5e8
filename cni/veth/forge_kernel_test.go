//go:build kernel

package veth

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/checksum"
)

// TestForgedARPAndNDPDoNotChangeNeighborEntries makes a pod announce a false MAC address for four kinds of IP: its own,
// another pod's, the gateway's and the node's. The neighbor entries of the node and of the other pod must not change.
func TestForgedARPAndNDPDoNotChangeNeighborEntries(t *testing.T) {
	l := setUpNode(t)
	forger := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	other := newAttachment("b", newSandbox(t), "10.1.0.3", "fd00::3")
	mustCreate(t, l, forger)
	mustCreate(t, l, other)
	before := run(t, "ip", "neigh") + runInNetns(t, other.Netns, "ip", "neigh")
	received := rxPacketCounter(t, forger.HostInterface)
	var frames [][]byte
	for _, addr := range []string{"10.1.0.2", "10.1.0.3", "169.254.1.1", "192.0.2.1", "fd00::2", "fd00::3", "fe80::1", "2001:db8::1"} {
		frames = append(frames, forgedAdvertisement(netip.MustParseAddr(addr), net.HardwareAddr(forger.PodMAC[:])))
	}
	sendFromSandbox(t, forger.Netns, frames)
	for end := time.Now().Add(20 * time.Second); received() < uint64(len(frames)); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the frames do not reach the node")
		}
	}
	for _, addr := range slices.Concat(forger.Addresses, other.Addresses) {
		run(t, "ping", "-c1", "-W20", addr.String())
	}
	if after := run(t, "ip", "neigh") + runInNetns(t, other.Netns, "ip", "neigh"); after != before {
		t.Errorf("neighbor entries changed from\n%sto\n%s", before, after)
	}
}

// rxPacketCounter returns a function that counts the packets that the interface has received since this call.
func rxPacketCounter(t *testing.T, name string) func() uint64 {
	t.Helper()
	count := func() uint64 {
		link, err := netlink.LinkByName(name)
		if err != nil {
			t.Fatal(err)
		}
		return link.Attrs().Statistics.RxPackets
	}
	first := count()
	return func() uint64 { return count() - first }
}

// sendFromSandbox sends raw Ethernet frames on eth0 of the network namespace at path.
func sendFromSandbox(t *testing.T, path string, frames [][]byte) {
	t.Helper()
	if err := ns.WithNetNSPath(path, func(ns.NetNS) error { return sendFrames(frames) }); err != nil {
		t.Fatal(err)
	}
}

func sendFrames(frames [][]byte) error {
	link, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for _, f := range frames {
		if err := unix.Sendto(fd, f, 0, &unix.SockaddrLinklayer{Ifindex: link.Attrs().Index}); err != nil {
			return err
		}
	}
	return nil
}

// forgedAdvertisement returns an ARP reply or neighbor advertisement that maps addr to an unused MAC address.
func forgedAdvertisement(addr netip.Addr, from net.HardwareAddr) []byte {
	unusedMAC := []byte{2, 0, 0, 0, 0, 0x99}
	if addr.Is4() {
		frame := slices.Concat([]byte{255, 255, 255, 255, 255, 255}, from, []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 2})
		return slices.Concat(frame, unusedMAC, addr.AsSlice(), from, addr.AsSlice())
	}
	allNodes := netip.MustParseAddr("ff02::1")
	const override = 0x20
	message := slices.Concat([]byte{136, 0, 0, 0, override, 0, 0, 0}, addr.AsSlice(), []byte{2, 1}, unusedMAC)
	pseudo := slices.Concat(addr.AsSlice(), allNodes.AsSlice(), []byte{0, 0, 0, byte(len(message)), 0, 0, 0, 58}, message)
	binary.BigEndian.PutUint16(message[2:], checksum.Of(pseudo))
	header := slices.Concat([]byte{0x60, 0, 0, 0, 0, byte(len(message)), 58, 255}, addr.AsSlice(), allNodes.AsSlice())
	return slices.Concat([]byte{0x33, 0x33, 0, 0, 0, 1}, from, []byte{0x86, 0xdd}, header, message)
}
