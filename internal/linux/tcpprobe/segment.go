package tcpprobe

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/checksum"
)

const (
	flagSYN, flagRST, flagACK = 0x02, 0x04, 0x10

	ipv4HeaderLen, ipv6HeaderLen, tcpHeaderLen = 20, 40, 20

	hopLimit = 64
)

// segment is a TCP segment without data or options.
type segment struct {
	from, to netip.AddrPort
	seq, ack uint32
	flags    uint8
}

// packet returns the segment with its IP header.
func (s segment) packet() []byte {
	tcp := make([]byte, tcpHeaderLen)
	binary.BigEndian.PutUint16(tcp, s.from.Port())
	binary.BigEndian.PutUint16(tcp[2:], s.to.Port())
	binary.BigEndian.PutUint32(tcp[4:], s.seq)
	binary.BigEndian.PutUint32(tcp[8:], s.ack)
	tcp[12], tcp[13] = tcpHeaderLen/4<<4, s.flags
	binary.BigEndian.PutUint16(tcp[14:], math.MaxUint16) // the window, which must not make the receiver stop sending
	addresses := slices.Concat(s.from.Addr().AsSlice(), s.to.Addr().AsSlice())
	binary.BigEndian.PutUint16(tcp[16:], checksum.Of(slices.Concat(addresses, []byte{0, unix.IPPROTO_TCP, 0, tcpHeaderLen}, tcp)))
	if s.from.Addr().Is6() {
		return slices.Concat([]byte{6 << 4, 0, 0, 0, 0, tcpHeaderLen, unix.IPPROTO_TCP, hopLimit}, addresses, tcp)
	}
	ip := append([]byte{4<<4 | ipv4HeaderLen/4, 0, 0, ipv4HeaderLen + tcpHeaderLen, 0, 0, 0, 0, hopLimit, unix.IPPROTO_TCP, 0, 0}, addresses...)
	binary.BigEndian.PutUint16(ip[10:], checksum.Of(ip))
	return append(ip, tcp...)
}

// parseSegment returns the TCP header of an IP packet, or false if the packet has none directly after its IP header.
func parseSegment(packet []byte) (segment, bool) {
	var addresses, tcp []byte
	switch {
	case len(packet) < ipv4HeaderLen+tcpHeaderLen:
	case packet[0]>>4 == 4 && packet[9] == unix.IPPROTO_TCP:
		addresses, tcp = packet[12:ipv4HeaderLen], packet[min(len(packet), int(packet[0]&0xf)*4):]
	case packet[0]>>4 == 6 && packet[6] == unix.IPPROTO_TCP:
		addresses, tcp = packet[8:ipv6HeaderLen], packet[ipv6HeaderLen:]
	}
	if len(tcp) < tcpHeaderLen {
		return segment{}, false
	}
	from, _ := netip.AddrFromSlice(addresses[:len(addresses)/2])
	to, _ := netip.AddrFromSlice(addresses[len(addresses)/2:])
	return segment{
		from: netip.AddrPortFrom(from, binary.BigEndian.Uint16(tcp)), to: netip.AddrPortFrom(to, binary.BigEndian.Uint16(tcp[2:])),
		seq: binary.BigEndian.Uint32(tcp[4:]), ack: binary.BigEndian.Uint32(tcp[8:]), flags: tcp[13],
	}, true
}
