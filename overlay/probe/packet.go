package probe

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// packetKind is the type of a packet. The values are part of the wire format.
type packetKind byte

const (
	kindRequest  packetKind = 1
	kindResponse packetKind = 2
	// The responses to a lane check, by the lane (WireGuard device) that carries them.
	kindResponseOnLane0 packetKind = 3
	kindResponseOnLane1 packetKind = 4
	// kindUnprotectedRequest checks a lane that has no preshared key yet. An agent that cannot check lanes must ignore
	// that probe. It would conclude that the sender routes traffic on the lane, and has lost the other lane's key.
	kindUnprotectedRequest packetKind = 5
	// The two halves of a message.
	kindMessageHead packetKind = 6
	kindMessageTail packetKind = 7
)

// packet is the header of a probe or response. Any bytes after the header are padding, except in a message.
// Padding in a response means that its sender has not synced.
type packet struct {
	kind   packetKind
	number uint64
}

const (
	magic           = "kith"
	protocolVersion = 1
	headerLength    = 16 // magic (4 bytes), version (1), kind (1), zeros (2), probe number (8)
)

var errNotProbe = errors.New("not a probe")

// encode returns the header, padded with zeros to length bytes if it is shorter.
func (p packet) encode(length int) []byte {
	b := make([]byte, max(length, headerLength))
	copy(b, magic)
	b[4], b[5] = protocolVersion, byte(p.kind)
	binary.BigEndian.PutUint64(b[8:], p.number)
	return b
}

func parse(b []byte) (packet, error) {
	if len(b) < headerLength || string(b[:4]) != magic || b[6] != 0 || b[7] != 0 {
		return packet{}, errNotProbe
	}
	if b[4] != protocolVersion {
		return packet{}, fmt.Errorf("probe of version %d", b[4])
	}
	p := packet{kind: packetKind(b[5]), number: binary.BigEndian.Uint64(b[8:])}
	if p.kind < kindRequest || p.kind > kindMessageTail {
		return packet{}, fmt.Errorf("probe of kind %d", p.kind)
	}
	return p, nil
}
