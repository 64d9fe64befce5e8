// Package checksum computes the Internet checksum (RFC 1071) for the packets that Kith builds or changes. The caller
// zeroes the packet's checksum field first, and stores the result there in network byte order.
package checksum

import (
	"cmp"
	"encoding/binary"
	"net/netip"
)

// Of returns the checksum of data, which it pads with a zero byte if the length is odd.
func Of(data []byte) uint16 { return ^fold(sumWords(data)) }

// UDP returns the checksum of a UDP header and payload, including the IPv4 or IPv6 pseudo-header. It returns 0xffff in
// place of 0, which would mean that the datagram has no checksum (RFC 768).
func UDP(source, destination netip.Addr, datagram []byte) uint16 {
	const protocolUDP = 17
	pseudoHeader := sumWords(source.AsSlice()) + sumWords(destination.AsSlice()) + protocolUDP + uint64(len(datagram))
	return cmp.Or(^fold(pseudoHeader+sumWords(datagram)), 0xffff)
}

func sumWords(data []byte) (sum uint64) {
	for ; len(data) > 1; data = data[2:] {
		sum += uint64(binary.BigEndian.Uint16(data))
	}
	if len(data) == 1 {
		sum += uint64(data[0]) << 8
	}
	return sum
}

// fold adds the carries to the low 16 bits, which gives the ones' complement sum.
func fold(sum uint64) uint16 {
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return uint16(sum)
}
