package kithtest

import (
	"net"
	"net/netip"
	"testing"
)

// TestReservedPortsAreDistinctAndFreeInBothProtocols reserves 500 of the 10,000 ports at random. Without a working
// reservation, a duplicate would be almost certain.
func TestReservedPortsAreDistinctAndFreeInBothProtocols(t *testing.T) {
	seen := map[netip.AddrPort]bool{}
	for range 500 {
		at := ReservePort(t)
		if err := tryBind(at); err != nil || seen[at] {
			t.Fatalf("%s: got error %v and reserved twice %t, want a free port", at, err, seen[at])
		}
		seen[at] = true
	}
}

func TestPortInUseByEitherProtocolIsRejected(t *testing.T) {
	tcp, udp := ReservePort(t), ReservePort(t)
	stream, err := net.Listen("tcp", tcp.String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = stream.Close() }()
	datagram, err := net.ListenPacket("udp", udp.String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = datagram.Close() }()
	if errTCP, errUDP := tryBind(tcp), tryBind(udp); errTCP == nil || errUDP == nil {
		t.Errorf("got %v for TCP and %v for UDP, want two errors", errTCP, errUDP)
	}
}
