package neighborproxy

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/checksum"
)

const (
	ethernetHeaderLen = 14
	maxCaptureBytes   = 128

	arpRequest, arpReply                                = 1, 2
	typeNeighborSolicitation, typeNeighborAdvertisement = 135, 136
	// routerSolicitedOverrideFlags sets the R, S and O flags of a neighbor advertisement (RFC 4861, section 4.4).
	routerSolicitedOverrideFlags = 0xe0
)

// neighborProtocol describes how to recognize and reply to an ARP request or an IPv6 neighbor solicitation.
type neighborProtocol struct {
	etherType []byte
	// requestFields are the values that identify a request for the next hop. Only they are checked against the frame's
	// length, so buildReply must not read past the last field.
	requestFields []packetField
	buildReply    func(request []byte) []byte
}

// packetField is an expected value at an offset after the Ethernet header.
type packetField struct {
	offset int
	value  []byte
}

func neighborProtocolFor(pod netip.Addr) neighborProtocol {
	nextHop, mac := cni.Gateway(pod).AsSlice(), cni.HostMAC()
	if pod.Is4() {
		header := func(operation byte) []byte { return []byte{0, 1, 8, 0, 6, 4, 0, operation} }
		return neighborProtocol{
			etherType:     []byte{0x08, 0x06},
			requestFields: []packetField{{0, header(arpRequest)}, {24, nextHop}},
			buildReply: func(request []byte) []byte {
				sender := request[8:18] // the sender's MAC and IP addresses
				return slices.Concat(header(arpReply), mac[:], nextHop, sender)
			},
		}
	}
	return neighborProtocol{
		etherType:     []byte{0x86, 0xdd},
		requestFields: []packetField{{6, []byte{unix.IPPROTO_ICMPV6, 255}}, {40, []byte{typeNeighborSolicitation, 0}}, {48, nextHop}},
		buildReply: func(request []byte) []byte {
			sender := request[8:24]
			message := slices.Concat([]byte{typeNeighborAdvertisement, 0, 0, 0, routerSolicitedOverrideFlags, 0, 0, 0}, nextHop, []byte{2, 1}, mac[:])
			size := byte(len(message))
			binary.BigEndian.PutUint16(message[2:], checksum.Of(slices.Concat(nextHop, sender, []byte{0, size, 0, unix.IPPROTO_ICMPV6}, message)))
			return slices.Concat([]byte{0x60, 0, 0, 0, 0, size, unix.IPPROTO_ICMPV6, 255}, nextHop, sender, message)
		},
	}
}

// replyFrame returns the Ethernet frame that replies to a request for the next hop, or nil for any other frame.
func (p neighborProtocol) replyFrame(frame []byte, to cni.MAC) []byte {
	for _, f := range p.requestFields {
		if !bytes.HasPrefix(frame[min(ethernetHeaderLen+f.offset, len(frame)):], f.value) {
			return nil
		}
	}
	from := cni.HostMAC()
	return slices.Concat(to[:], from[:], p.etherType, p.buildReply(frame[ethernetHeaderLen:]))
}

// socketFilter returns a classic BPF program that passes only requests for the next hop to user space.
func (p neighborProtocol) socketFilter() []unix.SockFilter {
	var program []unix.SockFilter
	for _, f := range p.requestFields {
		for i := 0; i < len(f.value); i += 2 {
			program = append(program,
				unix.SockFilter{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: uint32(ethernetHeaderLen + f.offset + i)},
				unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: uint32(binary.BigEndian.Uint16(f.value[i:])), Jt: 1},
				unix.SockFilter{Code: unix.BPF_RET},
			)
		}
	}
	return append(program, unix.SockFilter{Code: unix.BPF_RET, K: maxCaptureBytes})
}
