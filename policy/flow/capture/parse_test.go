package capture

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/mdlayher/netlink"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/flow"
)

// Attribute types of NFLOG and conntrack messages.
const (
	flagNested                                                                     = 1 << 15
	attrPayload, attrPrefix, attrSequence, attrConntrack                           = 9, 10, 12, 18
	attrTupleOrig, attrTupleReply, attrStatus, attrCountersOrig, attrCountersReply = 1, 2, 3, 9, 10
	attrTupleIP, attrTupleProto                                                    = 1, 2
	attrIPv4Src, attrIPv6Src                                                       = 1, 3
	attrProtoNum, attrProtoSrcPort, attrProtoDstPort                               = 1, 2, 3
	attrCounterPackets, attrCounterBytes                                           = 1, 2
)

func parseNFLOGMessage(b []byte) (flow.KernelEvent, bool) {
	return parseDenied(nfnetlink.ParsePacket(b))
}

func marshalAttrs(all ...netlink.Attribute) []byte {
	b, err := netlink.MarshalAttributes(all)
	if err != nil {
		panic(err)
	}
	return b
}

func tupleAttr(typ uint16, from, to string) netlink.Attribute {
	a, b := netip.MustParseAddrPort(from), netip.MustParseAddrPort(to)
	first := uint16(attrIPv4Src)
	if a.Addr().Is6() {
		first = attrIPv6Src
	}
	port := func(n uint16) []byte { return binary.BigEndian.AppendUint16(nil, n) }
	return netlink.Attribute{Type: typ | flagNested, Data: marshalAttrs(
		netlink.Attribute{Type: attrTupleIP | flagNested, Data: marshalAttrs(
			netlink.Attribute{Type: first, Data: a.Addr().AsSlice()}, netlink.Attribute{Type: first + 1, Data: b.Addr().AsSlice()},
		)},
		netlink.Attribute{Type: attrTupleProto | flagNested, Data: marshalAttrs(
			netlink.Attribute{Type: attrProtoNum, Data: []byte{6}},
			netlink.Attribute{Type: attrProtoSrcPort, Data: port(a.Port())}, netlink.Attribute{Type: attrProtoDstPort, Data: port(b.Port())},
		)},
	)}
}

// tcpPacket4 returns the first bytes of a TCP packet from 10.0.0.5:258 to 10.0.0.9:80.
func tcpPacket4() []byte {
	return []byte{0x45, 0, 0, 60, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 5, 10, 0, 0, 9, 1, 2, 0, 80}
}

// icmpUnreachable4 returns an ICMP error from 10.0.0.1 that quotes tcpPacket4.
func icmpUnreachable4() []byte {
	return append([]byte{0x45, 0, 0, 56, 0, 0, 0, 0, 64, 1, 0, 0, 10, 0, 0, 1, 10, 0, 0, 5, 3, 1, 0, 0, 0, 0, 0, 0}, tcpPacket4()...)
}

func nflogMessage(more ...netlink.Attribute) []byte {
	return marshalAttrs(append([]netlink.Attribute{
		{Type: attrPrefix, Data: []byte("ingress\x00")}, {Type: attrSequence, Data: []byte{0, 0, 1, 0}}, {Type: attrPayload, Data: tcpPacket4()},
	}, more...)...)
}

func TestDeniedPacketIsAttributedToClientAndServer(t *testing.T) {
	port := netip.MustParseAddrPort
	reply := netlink.Attribute{Type: attrPrefix, Data: []byte("ingress reply\x00")}
	for name, tt := range map[string]struct {
		message []byte
		want    flow.KernelEvent
	}{
		"without a conntrack entry": {nflogMessage(), flow.KernelEvent{
			Direction: flow.Ingress, FromHeaders: true, Connection: flow.Connection{Protocol: 6, Source: port("10.0.0.5:258"), Destination: port("10.0.0.9:80")},
		}},
		"a reply, without a conntrack entry": {nflogMessage(reply), flow.KernelEvent{
			Direction: flow.Ingress, FromHeaders: true, Connection: flow.Connection{Protocol: 6, Source: port("10.0.0.9:80"), Destination: port("10.0.0.5:258")},
		}},
		"a router's ICMP error, without a conntrack entry": {nflogMessage(reply, netlink.Attribute{Type: attrPayload, Data: icmpUnreachable4()}), flow.KernelEvent{
			Direction: flow.Ingress, FromHeaders: true, Connection: flow.Connection{Protocol: 6, Source: port("10.0.0.5:258"), Destination: port("10.0.0.9:80")},
		}},
		"a reply, through a Service": {
			nflogMessage(reply, netlink.Attribute{Type: attrConntrack | flagNested, Data: marshalAttrs(
				tupleAttr(attrTupleOrig, "10.0.0.9:4000", "10.96.0.1:443"), tupleAttr(attrTupleReply, "10.0.0.5:6443", "10.0.0.9:4000"),
			)}),
			flow.KernelEvent{Direction: flow.Ingress, Connection: flow.Connection{
				Protocol: 6, Source: port("10.0.0.9:4000"), Destination: port("10.0.0.5:6443"), Service: port("10.96.0.1:443"),
			}},
		},
		"IPv6, without a Service": {
			nflogMessage(reply, netlink.Attribute{Type: attrConntrack | flagNested, Data: marshalAttrs(
				tupleAttr(attrTupleOrig, "[fd00::1]:4000", "[fd00::2]:443"), tupleAttr(attrTupleReply, "[fd00::2]:443", "[fd00::1]:4000"),
			)}),
			flow.KernelEvent{Direction: flow.Ingress, Connection: flow.Connection{Protocol: 6, Source: port("[fd00::1]:4000"), Destination: port("[fd00::2]:443")}},
		},
	} {
		if got, ok := parseNFLOGMessage(tt.message); !ok || got != tt.want || nfnetlink.ParsePacket(tt.message).Sequence != 256 {
			t.Errorf("%s: %t, %+v, want %+v", name, ok, got, tt.want)
		}
	}
	if _, ok := parseNFLOGMessage(marshalAttrs(netlink.Attribute{Type: attrPrefix, Data: []byte("other")}, netlink.Attribute{Type: attrPayload, Data: tcpPacket4()})); ok {
		t.Error("accepted a message with an unknown prefix")
	}
}

// TestConntrackNewAndDestroyEventsAreDecoded checks that both events yield the connection, and that a destroy event
// sums the counters of both directions.
func TestConntrackNewAndDestroyEventsAreDecoded(t *testing.T) {
	counted := func(typ uint16, packets, bytes byte) netlink.Attribute {
		return netlink.Attribute{Type: typ | flagNested, Data: marshalAttrs(
			netlink.Attribute{Type: attrCounterPackets, Data: []byte{0, 0, 0, 0, 0, 0, 0, packets}}, netlink.Attribute{Type: attrCounterBytes, Data: []byte{0, 0, 0, 0, 0, 0, 1, bytes}},
		)}
	}
	data := append([]byte{2, 0, 0, 0}, marshalAttrs(
		tupleAttr(attrTupleOrig, "10.0.0.9:4000", "10.96.0.1:443"), tupleAttr(attrTupleReply, "10.0.0.5:6443", "10.0.0.9:4000"),
		netlink.Attribute{Type: attrStatus, Data: []byte{0, 0, 0, 0x0a}}, counted(attrCountersOrig, 3, 4), counted(attrCountersReply, 5, 6),
	)...)
	want := flow.Connection{
		Protocol: 6, Source: netip.MustParseAddrPort("10.0.0.9:4000"), Destination: netip.MustParseAddrPort("10.0.0.5:6443"),
		Service: netip.MustParseAddrPort("10.96.0.1:443"),
	}
	if e, ok := parseEvent(msgConntrackNew, data); !ok || e.Connection != want || e.FinalStats != nil {
		t.Errorf("start event: got %t, %+v, want %+v without an ending", ok, e, want)
	}
	e, ok := parseEvent(msgConntrackDelete, data)
	if !ok || e.Connection != want || e.FinalStats == nil || *e.FinalStats != (flow.FinalStats{Answered: true, Packets: 8, Bytes: 512 + 10}) {
		t.Errorf("end event: got %t, %+v, %+v, want answered, 8 packets and 522 bytes", ok, e, e.FinalStats)
	}
	if _, ok := parseEvent(msgConntrackDelete+1, data); ok {
		t.Error("accepted a message of another type")
	}
}

// TestParsingNewConnectionEventDoesNotAllocate guards a hot path: a node may open ten thousand connections per second.
func TestParsingNewConnectionEventDoesNotAllocate(t *testing.T) {
	data := append([]byte{2, 0, 0, 0}, marshalAttrs(
		tupleAttr(attrTupleOrig, "10.0.0.9:4000", "10.96.0.1:443"), tupleAttr(attrTupleReply, "10.0.0.5:6443", "10.0.0.9:4000"),
	)...)
	if n := testing.AllocsPerRun(100, func() { parseEvent(msgConntrackNew, data) }); n > 0 {
		t.Errorf("got %v allocations per event, want 0", n)
	}
}

func TestSequenceTrackerCountsGaps(t *testing.T) {
	var s sequenceTracker
	for _, step := range []struct {
		number uint32
		want   uint64
	}{{7, 0}, {8, 0}, {12, 3}, {1<<32 - 1, 1<<32 - 14}, {1, 1}} {
		if got := s.advance(step.number); got != step.want {
			t.Errorf("advance(%d) = %d, want %d", step.number, got, step.want)
		}
	}
}

// FuzzParse checks that an NFLOG message is either rejected or has valid IPs and a valid direction.
func FuzzParse(f *testing.F) {
	f.Add(nflogMessage())
	f.Add(nflogMessage(netlink.Attribute{Type: attrConntrack | flagNested, Data: marshalAttrs(tupleAttr(attrTupleOrig, "10.0.0.9:4000", "10.96.0.1:443"), tupleAttr(attrTupleReply, "10.0.0.5:6443", "10.0.0.9:4000"))}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, ok := parseNFLOGMessage(b); ok && !(r.Source.IsValid() && r.Destination.IsValid() && (r.Direction == flow.Egress || r.Direction == flow.Ingress)) {
			t.Errorf("accepted an invalid message: %+v", r)
		}
	})
}

// FuzzEvent checks that a conntrack message is either rejected or has valid IPs.
func FuzzEvent(f *testing.F) {
	f.Add(append([]byte{2, 0, 0, 0}, marshalAttrs(tupleAttr(attrTupleOrig, "10.0.0.9:4000", "10.96.0.1:443"), tupleAttr(attrTupleReply, "10.0.0.5:6443", "10.0.0.9:4000"))...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if e, ok := parseEvent(msgConntrackDelete, b); ok && (!e.Source.IsValid() || !e.Destination.IsValid()) {
			t.Errorf("accepted an invalid message: %+v", e)
		}
	})
}

// FuzzPacket checks that any packet yields either both endpoints or neither.
//
//kith:network
func FuzzPacket(f *testing.F) {
	f.Add(tcpPacket4())
	f.Add(icmpUnreachable4())
	f.Add(append([]byte{0x60, 0, 0, 0, 0, 4, 17, 64}, make([]byte, 36)...))
	f.Add([]byte{0x4f, 0, 0, 60, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 5, 10, 0, 0, 9, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		if e := conntrackTuple(b); e.Source.IsValid() != e.Destination.IsValid() {
			t.Errorf("got a tuple with only one endpoint: %+v", e)
		}
	})
}

func TestOnlySYNOpensATCPConnection(t *testing.T) {
	for flags, want := range map[byte]bool{0x02: false, 0xc2: false, 0x12: true, 0x10: true, 0x11: true, 0x04: true} {
		packet := make([]byte, 40)
		packet[0], packet[9], packet[33] = 0x45, 6, flags
		if got := isMidStream(packet); got != want {
			t.Errorf("flags %#x: got %t, want %t", flags, got, want)
		}
	}
}

func TestFINAndRSTAndTheirSuccessorsAreClosing(t *testing.T) {
	const noEntry, synSent, established, closeWait, synSent2 = 0, 1, 3, 5, 9
	for _, c := range []struct {
		flags, state byte
		want         bool
	}{
		{0x11, noEntry, true}, {0x04, established, true}, {0x18, closeWait, true},
		{0x18, established, false}, {0x10, noEntry, false}, {0x02, synSent, false}, {0x02, synSent2, false},
	} {
		p := nfnetlink.Packet{Payload: make([]byte, 40), Entry: nfnetlink.Entry{TCPState: c.state}}
		p.Payload[0], p.Payload[9], p.Payload[33] = 0x45, 6, c.flags
		if got := isClosing(p); got != c.want {
			t.Errorf("flags %#x in state %d: got %t, want %t", c.flags, c.state, got, c.want)
		}
	}
}
