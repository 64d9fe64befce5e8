package dns

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"github.com/kithnet/kith/internal/linux/checksum"
)

const (
	protocolTCP, protocolUDP = 6, 17
	udpHeaderLen             = 8
)

var errIncompletePacket = errors.New("not a complete UDP or TCP packet")

// parsedPacket is an unfragmented IP packet, split into its addresses, protocol and payload.
type parsedPacket struct {
	source, destination netip.Addr
	protocol            byte
	transport           []byte // transport header and payload; aliases the original packet
}

func parseIPPacket(packet []byte) (parsedPacket, error) {
	if len(packet) >= 20 && packet[0]>>4 == 4 {
		header, total := int(packet[0]&15)*4, int(binary.BigEndian.Uint16(packet[2:]))
		fragment := binary.BigEndian.Uint16(packet[6:]) & 0x3fff // the More Fragments flag and the fragment offset
		if header < 20 || total < header || total > len(packet) || fragment != 0 {
			return parsedPacket{}, errIncompletePacket
		}
		return parsedPacket{netip.AddrFrom4([4]byte(packet[12:16])), netip.AddrFrom4([4]byte(packet[16:20])), packet[9], packet[header:total]}, nil
	}
	if len(packet) >= 40 && packet[0]>>4 == 6 {
		total := 40 + int(binary.BigEndian.Uint16(packet[4:]))
		if total > len(packet) {
			return parsedPacket{}, errIncompletePacket
		}
		return parsedPacket{netip.AddrFrom16([16]byte(packet[8:24])), netip.AddrFrom16([16]byte(packet[24:40])), packet[6], packet[40:total]}, nil
	}
	return parsedPacket{}, errIncompletePacket
}

// ExtractMessages returns the destination IP of a UDP or TCP packet, and the complete DNS messages in it.
func ExtractMessages(packet []byte) (netip.Addr, [][]byte, error) {
	s, err := parseIPPacket(packet)
	switch {
	case err != nil:
		return netip.Addr{}, nil, err
	case s.protocol == protocolUDP && len(s.transport) >= udpHeaderLen:
		return s.destination, [][]byte{s.transport[udpHeaderLen:]}, nil
	case s.protocol == protocolTCP && len(s.transport) >= 20:
		if header := int(s.transport[12]>>4) * 4; header >= 20 && header <= len(s.transport) {
			return s.destination, splitTCPMessages(s.transport[header:]), nil
		}
	}
	return netip.Addr{}, nil, errIncompletePacket
}

// splitTCPMessages returns the complete DNS messages in a TCP payload, where each has a two-byte length prefix.
func splitTCPMessages(stream []byte) [][]byte {
	var out [][]byte
	for len(stream) > 2 {
		n := 2 + int(binary.BigEndian.Uint16(stream))
		if n > len(stream) {
			break
		}
		out, stream = append(out, stream[2:n]), stream[n:]
	}
	return out
}

// PacketIPs returns the source and destination IP of a packet, which may be truncated after the IP header.
func PacketIPs(packet []byte) (source, destination netip.Addr, ok bool) {
	if len(packet) >= 20 && packet[0]>>4 == 4 {
		return netip.AddrFrom4([4]byte(packet[12:16])), netip.AddrFrom4([4]byte(packet[16:20])), true
	}
	if len(packet) >= 40 && packet[0]>>4 == 6 {
		return netip.AddrFrom16([16]byte(packet[8:24])), netip.AddrFrom16([16]byte(packet[24:40])), true
	}
	return netip.Addr{}, netip.Addr{}, false
}

// SetUDPChecksum computes the checksum of a UDP packet in place, and leaves other packets unchanged. Locally generated
// packets may lack a valid checksum, because the kernel defers it to checksum offload.
func SetUDPChecksum(packet []byte) {
	s, err := parseIPPacket(packet)
	if err != nil || s.protocol != protocolUDP || len(s.transport) < udpHeaderLen {
		return
	}
	length := int(binary.BigEndian.Uint16(s.transport[4:]))
	if length < udpHeaderLen || length > len(s.transport) {
		return
	}
	binary.BigEndian.PutUint16(s.transport[6:], 0)
	binary.BigEndian.PutUint16(s.transport[6:], checksum.UDP(s.source, s.destination, s.transport[:length]))
}
