package sctp

import (
	"net"
	"slices"
	"time"
)

// retransmitInterval is how long Ask waits for an INIT ACK before it resends the INIT.
const retry = 300 * time.Millisecond

// Answer replies with an INIT ACK to every INIT for one of ports, until conn is closed. conn must be a raw IP socket
// for protocol 132 (SCTP).
func Answer(conn net.PacketConn, ports ...uint16) error {
	buf := make([]byte, 2048)
	for {
		n, from, err := conn.ReadFrom(buf)
		if err != nil {
			return err
		}
		if p, ok := parse(buf[:n]); ok && p.chunk == chunkInit && slices.Contains(ports, p.to) {
			// Ignore write errors, which report an ICMP error for an earlier packet.
			_, _ = conn.WriteTo(packet{from: p.to, to: p.from, verification: p.tag, chunk: chunkInitAck, tag: 2}.bytes(), from)
		}
	}
}

// Ask sends an INIT from port from to port to, and reports whether an INIT ACK arrives before end. It retransmits until
// then.
func Ask(conn *net.IPConn, from, to uint16, end time.Time) bool {
	buf := make([]byte, 2048)
	for time.Now().Before(end) {
		// Ignore write errors, which report an ICMP error for an earlier packet.
		_, _ = conn.Write(packet{from: from, to: to, chunk: chunkInit, tag: uint32(from)}.bytes())
		next := time.Now().Add(retry)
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
			if p, ok := parse(buf[:n]); ok && p.chunk == chunkInitAck && p.to == from && p.from == to {
				return true
			}
		}
	}
	return false
}
