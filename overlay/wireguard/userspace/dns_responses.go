package userspace

import (
	"encoding/binary"
	"errors"
	"slices"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"
)

// dnsSplittingTUN is a TUN device that passes each DNS response to the kernel as its own packet.
//
// wireguard-go merges the UDP datagrams of one flow in a batch, such as the A and AAAA responses of one lookup. NFLOG
// does not report where merged datagrams end, so the DNS tap would inspect and deliver only the first response.
type dnsSplittingTUN struct{ tun.Device }

func (d dnsSplittingTUN) Write(packets [][]byte, offset int) (total int, err error) {
	for len(packets) > 0 {
		// A batch ends with its first DNS response, so it never has two.
		end := 1 + slices.IndexFunc(packets, func(p []byte) bool { return isDNSResponse(p[offset:]) })
		if end == 0 {
			end = len(packets)
		}
		n, writeErr := d.Device.Write(packets[:end], offset)
		total, err = total+n, errors.Join(err, writeErr)
		packets = packets[end:]
	}
	return total, err
}

// isDNSResponse reports whether an IP packet is UDP from port 53. It ignores packets with IPv4 options or IPv6
// extension headers, which wireguard-go does not merge.
func isDNSResponse(p []byte) bool {
	const dnsPort, ipv4WithoutOptions = 53, 0x45
	fromDNSPort := func(protocolOffset, headerLen int) bool {
		return len(p) >= headerLen+2 && p[protocolOffset] == unix.IPPROTO_UDP && binary.BigEndian.Uint16(p[headerLen:]) == dnsPort
	}
	return fromDNSPort(9, 20) && p[0] == ipv4WithoutOptions || fromDNSPort(6, 40) && p[0]>>4 == 6
}
