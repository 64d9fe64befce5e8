package sctp

import (
	"net"
	"slices"
	"time"
)

// retransmitInterval is how long Connect waits for an INIT ACK before it resends the INIT.
const retransmitInterval = 300 * time.Millisecond

// Serve replies with an INIT ACK to every INIT for one of ports, until conn is closed. conn must be a raw IP socket
// for protocol 132 (SCTP).
func Serve(conn net.PacketConn, ports ...uint16) error {
	buf := make([]byte, 2048)
	for {
		n, from, err := conn.ReadFrom(buf)
		if err != nil {
			return err
		}
		if p, ok := parsePacket(buf[:n]); ok && p.chunkType == chunkInit && slices.Contains(ports, p.dstPort) {
			// Ignore write errors. They only report an ICMP error for an earlier packet.
			_, _ = conn.WriteTo(packet{srcPort: p.dstPort, dstPort: p.srcPort, verificationTag: p.initiateTag, chunkType: chunkInitAck, initiateTag: 2}.marshal(), from)
		}
	}
}

// Connect acts as an SCTP client. It sends an INIT with the source port from and the destination port to, and reports
// whether an INIT ACK arrives before the deadline end. It retransmits the INIT until then.
func Connect(conn *net.IPConn, from, to uint16, end time.Time) bool {
	buf := make([]byte, 2048)
	for time.Now().Before(end) {
		// Ignore write errors. They only report an ICMP error for an earlier packet.
		_, _ = conn.Write(packet{srcPort: from, dstPort: to, chunkType: chunkInit, initiateTag: uint32(from)}.marshal())
		next := time.Now().Add(retransmitInterval)
		if end.Before(next) {
			next = end
		}
		_ = conn.SetReadDeadline(next)
		for {
			// Unlike Read, ReadFromIP strips the IPv4 header.
			n, _, err := conn.ReadFromIP(buf)
			if err != nil {
				break
			}
			if p, ok := parsePacket(buf[:n]); ok && p.chunkType == chunkInitAck && p.dstPort == from && p.srcPort == to {
				return true
			}
		}
	}
	return false
}
