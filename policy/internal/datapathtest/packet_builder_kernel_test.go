//go:build kernel

package datapathtest

import (
	"encoding/binary"
	"hash/crc32"
	"net"
	"net/netip"

	"github.com/kithnet/kith/internal/linux/checksum"
)

// ipPacket is an IPv4 or IPv6 packet that a test builds field by field.
type ipPacket struct {
	source, destination    netip.Addr
	protocol               uint8
	hopLimit               uint8
	ipv4Options            []byte // IPv4 only
	flagsAndFragmentOffset uint16 // IPv4 flags and fragment offset
	payload                []byte
}

// marshal returns the packet in wire format, with the IPv4 header checksum.
func (p ipPacket) marshal() []byte {
	hops := p.hopLimit
	if hops == 0 {
		hops = 64
	}
	if p.source.Is6() {
		b := append([]byte{0x60, 0, 0, 0}, 0, 0, p.protocol, hops)
		binary.BigEndian.PutUint16(b[4:], uint16(len(p.payload)))
		b = append(append(b, p.source.AsSlice()...), p.destination.AsSlice()...)
		return append(b, p.payload...)
	}
	b := make([]byte, 12, 20+len(p.payload))
	b[0], b[8], b[9] = 0x45+byte(len(p.ipv4Options)/4), hops, p.protocol
	binary.BigEndian.PutUint16(b[2:], uint16(20+len(p.ipv4Options)+len(p.payload)))
	binary.BigEndian.PutUint16(b[6:], p.flagsAndFragmentOffset)
	b = append(append(append(b, p.source.AsSlice()...), p.destination.AsSlice()...), p.ipv4Options...)
	binary.BigEndian.PutUint16(b[10:], checksum.Of(b))
	return append(b, p.payload...)
}

// withOptions returns a copy of p with IPv4 options, whose length must be a multiple of four.
func (p ipPacket) withOptions(options []byte) ipPacket {
	p.ipv4Options = options
	return p
}

// withFragmentOffset returns a copy of p with the given IPv4 flags and fragment offset.
func (p ipPacket) withFragmentOffset(offset uint16) ipPacket {
	p.flagsAndFragmentOffset = offset
	return p
}

// ethernetFrame returns the packet with an Ethernet header.
func (p ipPacket) ethernetFrame(source, destination net.HardwareAddr) []byte {
	b := append(append([]byte{}, destination...), source...)
	if p.source.Is6() {
		b = append(b, 0x86, 0xdd)
	} else {
		b = append(b, 0x08, 0x00)
	}
	return append(b, p.marshal()...)
}

// withChecksum computes the transport checksum over the pseudo-header and the payload, and stores it at the given
// offset in the payload.
func (p ipPacket) withChecksum(offset int) ipPacket {
	pseudo := append(append([]byte{}, p.source.AsSlice()...), p.destination.AsSlice()...)
	pseudo = binary.BigEndian.AppendUint32(pseudo, uint32(len(p.payload)))
	pseudo = append(pseudo, 0, 0, 0, p.protocol)
	binary.BigEndian.PutUint16(p.payload[offset:], checksum.Of(append(pseudo, p.payload...)))
	return p
}

const (
	tcpFIN, tcpSYN, tcpRST, tcpACK = 1, 2, 4, 16
)

func tcpPacket(f testFlow, sourcePort uint16, flags byte, marker string) ipPacket {
	b := binary.BigEndian.AppendUint16(nil, sourcePort)
	b = binary.BigEndian.AppendUint16(b, f.Port)
	b = append(b, 0, 0, 0, 1, 0, 0, 0, 1, 5<<4, flags, 0x20, 0, 0, 0, 0, 0)
	return ipPacket{source: f.Source, destination: f.Destination, protocol: 6, payload: append(b, marker...)}.withChecksum(16)
}

func udpPacket(f testFlow, sourcePort uint16, marker string) ipPacket {
	b := binary.BigEndian.AppendUint16(nil, sourcePort)
	b = binary.BigEndian.AppendUint16(b, f.Port)
	b = binary.BigEndian.AppendUint16(b, uint16(8+len(marker)))
	return ipPacket{source: f.Source, destination: f.Destination, protocol: 17, payload: append(append(b, 0, 0), marker...)}.withChecksum(6)
}

// sctpPacket returns an SCTP INIT packet that carries marker in a trailing parameter.
func sctpPacket(f testFlow, sourcePort uint16, marker string) ipPacket {
	for len(marker)%4 != 0 {
		marker += "."
	}
	b := binary.BigEndian.AppendUint16(nil, sourcePort)
	b = binary.BigEndian.AppendUint16(b, f.Port)
	b = append(b, 0, 0, 0, 0, 0, 0, 0, 0)
	b = append(b, 1, 0)
	b = binary.BigEndian.AppendUint16(b, uint16(20+4+len(marker)))
	b = append(b, 0, 0, 0, 7, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1)
	b = append(b, 0x80, 0x01)
	b = binary.BigEndian.AppendUint16(b, uint16(4+len(marker)))
	b = append(b, marker...)
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return ipPacket{source: f.Source, destination: f.Destination, protocol: 132, payload: b}
}

// icmpMessage returns an ICMP or ICMPv6 message with marker after its eight-byte header.
func icmpMessage(f testFlow, typ byte, marker []byte) []byte {
	b := append([]byte{typ, 0, 0, 0, 0x12, 0x34, 0, 1}, marker...)
	if f.Source.Is6() {
		return ipPacket{source: f.Source, destination: f.Destination, protocol: 58, payload: b}.withChecksum(2).payload
	}
	binary.BigEndian.PutUint16(b[2:], checksum.Of(b))
	return b
}

func icmpPacket(f testFlow, typ byte, marker string) ipPacket {
	return ipPacket{source: f.Source, destination: f.Destination, protocol: uint8(f.Protocol), hopLimit: 255, payload: icmpMessage(f, typ, []byte(marker))}
}
