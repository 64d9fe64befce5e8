// Package sctp performs the first exchange of an SCTP handshake, INIT and INIT ACK, over raw IP sockets. Tests use it
// on kernels without SCTP sockets.
package sctp

import (
	"encoding/binary"
	"hash/crc32"
)

const (
	chunkInit    = 1
	chunkInitAck = 2

	headerLen = 12
	chunkLen  = 20
	cookieLen = 8
)

// packet is an SCTP packet with a single INIT or INIT ACK chunk (RFC 9260, sections 3.3.2 and 3.3.3).
type packet struct {
	srcPort, dstPort uint16
	verificationTag  uint32
	chunkType        byte
	initiateTag      uint32
}

func (p packet) marshal() []byte {
	length := chunkLen
	if p.chunkType == chunkInitAck {
		length += cookieLen
	}
	b := make([]byte, headerLen+length)
	binary.BigEndian.PutUint16(b, p.srcPort)
	binary.BigEndian.PutUint16(b[2:], p.dstPort)
	binary.BigEndian.PutUint32(b[4:], p.verificationTag)
	c := b[headerLen:]
	c[0] = p.chunkType
	binary.BigEndian.PutUint16(c[2:], uint16(length))
	binary.BigEndian.PutUint32(c[4:], p.initiateTag)
	binary.BigEndian.PutUint32(c[8:], 1<<16) // advertised receiver window
	binary.BigEndian.PutUint16(c[12:], 1)    // outbound streams
	binary.BigEndian.PutUint16(c[14:], 1)    // inbound streams
	if p.chunkType == chunkInitAck {
		binary.BigEndian.PutUint16(c[20:], 7) // parameter type: State Cookie
		binary.BigEndian.PutUint16(c[22:], cookieLen)
	}
	// The checksum must be correct, or conntrack treats the packet as invalid. The CRC-32C is the packet's only
	// little-endian field.
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return b
}

func parsePacket(b []byte) (packet, bool) {
	if len(b) < headerLen+chunkLen {
		return packet{}, false
	}
	return packet{
		srcPort: binary.BigEndian.Uint16(b), dstPort: binary.BigEndian.Uint16(b[2:]), verificationTag: binary.BigEndian.Uint32(b[4:]),
		chunkType: b[headerLen], initiateTag: binary.BigEndian.Uint32(b[headerLen+4:]),
	}, true
}
