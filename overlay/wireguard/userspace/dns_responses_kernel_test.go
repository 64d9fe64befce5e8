//go:build kernel

package userspace

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

func TestDNSResponsesOfOneBatchAreNotMerged(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		const name, offset = "kithtest", 16
		device, err := openTUN(name)
		must(err)
		defer device.Close()
		link, err := netlink.LinkByName(name)
		must(err)
		must(netlink.LinkSetUp(link))
		var batch [][]byte
		for _, server := range kithtest.Addrs("10.244.0.1", "10.244.0.1", "fd00::1", "fd00::1") {
			// wireguard-go merges packets only into a buffer with spare capacity.
			batch = append(batch, append(make([]byte, offset, 65535), emptyResponse(server)...))
		}
		_, err = device.Write(batch, offset)
		must(err)
		link, err = netlink.LinkByName(name)
		must(err)
		if got := link.Attrs().Statistics.RxPackets; got != uint64(len(batch)) {
			t.Errorf("the kernel received %d packets, want %d", got, len(batch))
		}
	})
}

// emptyResponse returns a DNS packet with a valid UDP checksum, from server to the following IP.
func emptyResponse(server netip.Addr) []byte {
	const udpLen = 20
	udp := make([]byte, udpLen)
	for i, field := range []uint16{53, 40000, udpLen} {
		binary.BigEndian.PutUint16(udp[2*i:], field)
	}
	header := []byte{0x45, 0, 0, 20 + udpLen, 0, 0, 0, 0, 64, unix.IPPROTO_UDP, 0, 0}
	if server.Is6() {
		header = []byte{0x60, 0, 0, 0, 0, udpLen, unix.IPPROTO_UDP, 64}
	}
	packet := slices.Concat(header, server.AsSlice(), server.Next().AsSlice(), udp)
	dns.SetUDPChecksum(packet)
	return packet
}
