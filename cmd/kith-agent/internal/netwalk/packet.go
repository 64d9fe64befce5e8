package netwalk

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

type tuple struct{ source, destination netip.AddrPort }

func (t tuple) reversed() tuple { return tuple{t.destination, t.source} }

// handshakePhase identifies a packet of the handshake: SYN, SYN-ACK or ACK for TCP.
type phase int

const (
	request phase = iota
	response
	acknowledgement
)

func (p phase) String() string {
	if p == response {
		return "the reply"
	}
	return "the connection"
}

func (p phase) tcpFlags() byte {
	const syn, ack = 0x02, 0x10
	return [...]byte{request: syn, response: syn | ack, acknowledgement: ack}[p]
}

// packet holds the fields of a simulated packet that rules can match.
type packet struct {
	tuple
	phase     phase
	in, out   link
	mark      uint32
	untracked bool
	looped    bool // has already passed through the loopback interface
}

// The length and TTL of a typical SYN.
const (
	typicalLength = 60
	typicalTTL    = 64
)

func (p packet) networkHeader(protocol uint8) []byte {
	fixed := []byte{0x45, 0, 0, typicalLength, 0, 0, 0x40, 0, typicalTTL, protocol, 0, 0}
	if p.source.Addr().Is6() {
		fixed = []byte{0x60, 0, 0, 0, 0, typicalLength, protocol, typicalTTL}
	}
	return slices.Concat(fixed, p.source.Addr().AsSlice(), p.destination.Addr().AsSlice())
}

// transportHeader returns the predictable start of the transport header. ICMP is an echo request or reply with an
// arbitrary checksum, because kube-proxy looks up those bytes as the destination port of any protocol.
func (p packet) transportHeader(protocol uint8) []byte {
	ports := slices.Concat(big16(p.source.Port()), big16(p.destination.Port()))
	switch protocol {
	case unix.IPPROTO_ICMP:
		return []byte{[...]byte{request: 8, response: 0}[p.phase], 0, 0xff, 0xff}
	case unix.IPPROTO_ICMPV6:
		return []byte{[...]byte{request: 128, response: 129}[p.phase], 0, 0xff, 0xff}
	case unix.IPPROTO_TCP:
		return append(ports, 0, 0, 0, 1, 0, 0, 0, 1, 0xa0, p.phase.tcpFlags())
	}
	return ports
}

func big16(v uint16) []byte    { return binary.BigEndian.AppendUint16(nil, v) }
func big32(v uint32) []byte    { return binary.BigEndian.AppendUint32(nil, v) }
func native32(v uint32) []byte { return binary.NativeEndian.AppendUint32(nil, v) }

// zeroPadded returns a copy of b that is truncated or padded with zeros to n bytes.
func padded(b []byte, n int) []byte {
	out := make([]byte, n)
	copy(out, b)
	return out
}
