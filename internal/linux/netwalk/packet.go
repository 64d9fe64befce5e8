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
type handshakePhase int

const (
	phaseRequest handshakePhase = iota
	phaseResponse
	phaseAck
)

func (p handshakePhase) String() string {
	if p == phaseResponse {
		return "the reply"
	}
	return "the connection"
}

func (p handshakePhase) tcpFlags() byte {
	const syn, ack = 0x02, 0x10
	return [...]byte{phaseRequest: syn, phaseResponse: syn | ack, phaseAck: ack}[p]
}

// packet holds the fields of a simulated packet that rules can match.
type packet struct {
	tuple
	phase          handshakePhase
	in, out        link
	mark           uint32
	untracked      bool
	viaLoopback    bool // has already passed through the loopback interface
	isSolicitation bool // an IPv6 neighbor solicitation instead of an echo request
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
	if p.isSolicitation {
		fixed[len(fixed)-1] = solicitationHopLimit
	}
	return slices.Concat(fixed, p.source.Addr().AsSlice(), p.destination.Addr().AsSlice())
}

// transportHeader returns the leading bytes of the transport header, as far as they can be predicted. For ICMP it
// returns an echo request or reply with an arbitrary checksum. The checksum must have a value, because kube-proxy's
// rules read bytes 2 and 3 as the destination port for every protocol.
func (p packet) transportHeader(protocol uint8) []byte {
	ports := slices.Concat(bigEndian16(p.source.Port()), bigEndian16(p.destination.Port()))
	switch protocol {
	case unix.IPPROTO_ICMP:
		return []byte{[...]byte{phaseRequest: 8, phaseResponse: 0}[p.phase], 0, 0xff, 0xff}
	case unix.IPPROTO_ICMPV6:
		if p.isSolicitation {
			return []byte{typeNeighborSolicitation, 0, 0xff, 0xff}
		}
		return []byte{[...]byte{phaseRequest: 128, phaseResponse: 129}[p.phase], 0, 0xff, 0xff}
	case unix.IPPROTO_TCP:
		return append(ports, 0, 0, 0, 1, 0, 0, 0, 1, 0xa0, p.phase.tcpFlags())
	}
	return ports
}

// ICMPFor returns the protocol number of ICMP in the IP family of an address.
func ICMPFor(a netip.Addr) uint8 {
	if a.Is6() {
		return unix.IPPROTO_ICMPV6
	}
	return unix.IPPROTO_ICMP
}

func bigEndian16(v uint16) []byte    { return binary.BigEndian.AppendUint16(nil, v) }
func bigEndian32(v uint32) []byte    { return binary.BigEndian.AppendUint32(nil, v) }
func nativeEndian32(v uint32) []byte { return binary.NativeEndian.AppendUint32(nil, v) }

// zeroPadded returns a copy of b that is truncated or padded with zeros to n bytes.
func zeroPadded(b []byte, n int) []byte {
	out := make([]byte, n)
	copy(out, b)
	return out
}
