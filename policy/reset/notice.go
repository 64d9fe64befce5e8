package reset

import (
	"encoding/binary"
	"net/netip"
	"slices"
)

// Notice asks the node that is closer to an end to reset it. That node's policies may drop a probe.
type Notice struct {
	End
	Cause Cause
}

// A notice has a byte for the cause, a byte that is 1 for a client, and then the local and the remote address. Each
// address has 16 bytes for the IP and two for the port.
const (
	addressLen = 18
	noticeLen  = 2 + 2*addressLen
	// noticesPerMessage keeps a message within the size limit of identity/announce.
	noticesPerMessage = 22
)

// EncodeNotices returns the bodies of the messages that carry the notices.
func EncodeNotices(all []Notice) (bodies [][]byte) {
	for notices := range slices.Chunk(all, noticesPerMessage) {
		var body []byte
		for _, n := range notices {
			var role byte
			if n.IsClient {
				role = 1
			}
			body = appendAddress(appendAddress(append(body, byte(n.Cause), role), n.Local), n.Remote)
		}
		bodies = append(bodies, body)
	}
	return bodies
}

// DecodeNotices returns the valid notices in the body of a message.
func DecodeNotices(body []byte) (all []Notice) {
	for ; len(body) >= noticeLen; body = body[noticeLen:] {
		s := Socket{Local: readAddress(body[2:]), Remote: readAddress(body[2+addressLen:])}
		if cause := Cause(body[0]); cause < CauseCount && s.Local.Addr().Is4() == s.Remote.Addr().Is4() {
			all = append(all, Notice{End{s, body[1] == 1}, cause})
		}
	}
	return all
}

func appendAddress(b []byte, a netip.AddrPort) []byte {
	ip := a.Addr().As16()
	return binary.BigEndian.AppendUint16(append(b, ip[:]...), a.Port())
}

func readAddress(b []byte) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(b)).Unmap(), binary.BigEndian.Uint16(b[16:]))
}
