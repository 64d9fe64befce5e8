package capture

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// parseDenied returns the connection and direction of a packet that was logged as denied. It returns false if the log
// prefix is unknown, or if the connection cannot be determined.
func parseDenied(p nfnetlink.Packet) (flow.KernelEvent, bool) {
	end, reply := strings.CutSuffix(p.Prefix, ruleset.ReplyLogSuffix)
	direction := ruleset.Original
	if reply {
		direction = ruleset.Reply
	}
	e, ok := parseLogged(p, direction)
	if e.Direction = flow.Direction(end); end == ruleset.NoGatewayLogPrefix {
		e.Direction, e.NoGateway = flow.Egress, true
	}
	e.IsUntrackedToNode = e.FromHeaders && p.Prefix == string(flow.Egress) && p.OutInterface == 0
	return e, ok && (e.Direction == flow.Egress || e.Direction == flow.Ingress)
}

// parseLogged returns the connection of a logged packet, or false if it cannot be determined.
func parseLogged(p nfnetlink.Packet, direction ruleset.CTDirection) (flow.KernelEvent, bool) {
	fromHeaders := !p.Entry.Valid()
	if fromHeaders {
		// The message has no conntrack entry, so use the packet's headers. The policy rules run after DNAT and before
		// SNAT, so the headers have the IPs of the real client and server.
		t := conntrackTuple(p.Payload)
		if direction == ruleset.Reply {
			t = t.Reverse()
		}
		p.Entry = nfnetlink.Entry{Original: t, Reply: t.Reverse()}
	}
	e := flow.KernelEvent{Connection: connectionFromEntry(p.Entry), FromHeaders: fromHeaders, MidStream: isMidStream(p.Payload), Closing: isClosing(p)}
	return e, p.Entry.Valid()
}

// isMidStream reports whether a packet is a TCP segment that does not open a connection.
func isMidStream(packet []byte) bool {
	const syn, ack = 0x02, 0x10
	flags, isTCP := tcpFlags(packet)
	return isTCP && flags&(syn|ack) != syn
}

// isClosing reports whether a packet is a FIN or RST, or follows one. Only a conntrack entry shows the latter.
func isClosing(p nfnetlink.Packet) bool {
	const fin, rst = 0x01, 0x04
	const tcpFinWait, tcpClose = 4, 8 // the first and the last closing state of enum tcp_conntrack
	flags, _ := tcpFlags(p.Payload)
	return flags&(fin|rst) != 0 || tcpFinWait <= p.Entry.TCPState && p.Entry.TCPState <= tcpClose
}

func tcpFlags(packet []byte) (flags byte, isTCP bool) {
	const flagsOffset = 13
	t, transport := parseIPHeader(packet)
	if t.Protocol != unix.IPPROTO_TCP || len(transport) <= flagsOffset {
		return 0, false
	}
	return transport[flagsOffset], true
}

// connectionFromEntry converts a conntrack entry to a flow.Connection. The destination is taken from the source of the
// reply tuple, which is the real server after DNAT.
func connectionFromEntry(e nfnetlink.Entry) flow.Connection {
	c := flow.Connection{Protocol: e.Original.Protocol, Source: e.Original.Source, Destination: e.Reply.Source}
	if e.Original.Destination != e.Reply.Source {
		c.Service = e.Original.Destination
	}
	return c
}

// conntrackTuple returns the tuple by which conntrack looks up a packet. For an ICMP error, that is the reverse of the
// quoted packet's tuple.
func conntrackTuple(packet []byte) nfnetlink.Tuple {
	const icmpHeaderLen = 8
	t, transport := parseIPHeader(packet)
	if len(transport) > icmpHeaderLen && isICMPError(t.Protocol, transport[0]) {
		// Like conntrack, accept only an error that is addressed to the sender of the quoted packet.
		if quoted, _ := parseIPHeader(transport[icmpHeaderLen:]); quoted.Source.Addr() == t.Destination.Addr() {
			return quoted.Reverse()
		}
	}
	return t
}

func isICMPError(protocol, typ uint8) bool {
	const unreachable, sourceQuench, redirect, timeExceeded, parameterProblem, firstInformational6 = 3, 4, 5, 11, 12, 128
	if protocol == unix.IPPROTO_ICMP {
		return slices.Contains([]uint8{unreachable, sourceQuench, redirect, timeExceeded, parameterProblem}, typ)
	}
	return protocol == unix.IPPROTO_ICMPV6 && typ < firstInformational6
}

// parseIPHeader returns a packet's tuple and the bytes after its IP header. The ports are zero for non-first fragments
// and for packets with IPv6 extension headers.
func parseIPHeader(b []byte) (e nfnetlink.Tuple, rest []byte) {
	const ipv4HeaderLen, ipv6HeaderLen = 20, 40
	var from, to netip.Addr
	switch {
	case len(b) >= ipv4HeaderLen && b[0]>>4 == 4:
		e.Protocol = b[9]
		from, _ = netip.AddrFromSlice(b[12:16])
		to, _ = netip.AddrFromSlice(b[16:20])
		if fragment := binary.BigEndian.Uint16(b[6:]) & 0x1fff; fragment == 0 {
			rest = b[min(int(b[0]&15)*4, len(b)):]
		}
	case len(b) >= ipv6HeaderLen && b[0]>>4 == 6:
		e.Protocol = b[6]
		from, _ = netip.AddrFromSlice(b[8:24])
		to, _ = netip.AddrFromSlice(b[24:40])
		rest = b[ipv6HeaderLen:]
	default:
		return e, rest
	}
	var ports [2]uint16
	if hasPorts := e.Protocol == unix.IPPROTO_TCP || e.Protocol == unix.IPPROTO_UDP || e.Protocol == unix.IPPROTO_SCTP; hasPorts && len(rest) >= 4 {
		ports = [2]uint16{binary.BigEndian.Uint16(rest), binary.BigEndian.Uint16(rest[2:])}
	}
	e.Source, e.Destination = netip.AddrPortFrom(from, ports[0]), netip.AddrPortFrom(to, ports[1])
	return e, rest
}
