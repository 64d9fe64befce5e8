package nfnetlink

import (
	"net/netip"
	"time"

	"github.com/vishvananda/netlink/nl"
)

// Status bits of a conntrack entry (linux/netfilter/nf_conntrack_common.h).
const (
	statusSeenReply = 1 << 1
	statusOffload   = 1 << 14
)

// Flags of one direction of a TCP entry (linux/netfilter/nf_conntrack_tcp.h).
const (
	TCPClosedFirst    = 0x04 // IP_CT_TCP_FLAG_CLOSE_INIT
	TCPUnacknowledged = 0x10 // IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED
)

// Tuple is one direction of a connection. A protocol without ports has port 0.
type Tuple struct {
	Protocol            uint8
	Source, Destination netip.AddrPort
}

// valid reports whether both addresses are known.
func (t Tuple) valid() bool { return t.Source.IsValid() && t.Destination.IsValid() }

// Reverse returns the tuple with its source and destination swapped. That is the reply tuple unless NAT applies.
func (t Tuple) Reverse() Tuple { return Tuple{t.Protocol, t.Destination, t.Source} }

// Entry is a conntrack entry. A field that the kernel did not send is zero.
type Entry struct {
	Original, Reply Tuple
	SeenReply       bool
	Offloaded       bool // offloaded to a flowtable
	TCPState        uint8
	TCPFlags        [2]uint8 // of the original and the reply direction
	Timeout         time.Duration
	Packets, Bytes  uint64 // sum of both directions
}

// Valid reports whether both directions are known.
func (e Entry) Valid() bool { return e.Original.valid() && e.Reply.valid() }

// ParseEntry decodes the attributes of a conntrack entry in a dump, an event or an NFLOG message.
func ParseEntry(attributes Attributes) Entry {
	var e Entry
	for a := range attributes.All() {
		switch a.Type {
		case nl.CTA_TUPLE_ORIG:
			e.Original = parseTuple(a.Value)
		case nl.CTA_TUPLE_REPLY:
			e.Reply = parseTuple(a.Value)
		case nl.CTA_STATUS:
			status := decodeBigEndian(a.Value)
			e.SeenReply, e.Offloaded = status&statusSeenReply != 0, status&statusOffload != 0
		case nl.CTA_TIMEOUT:
			e.Timeout = time.Duration(decodeBigEndian(a.Value)) * time.Second
		case nl.CTA_PROTOINFO:
			e.parseTCP(Attributes(a.Value).Nested(nl.CTA_PROTOINFO_TCP))
		case nl.CTA_COUNTERS_ORIG, nl.CTA_COUNTERS_REPLY:
			e.Packets += Attributes(a.Value).Uint64(nl.CTA_COUNTERS_PACKETS)
			e.Bytes += Attributes(a.Value).Uint64(nl.CTA_COUNTERS_BYTES)
		}
	}
	return e
}

func (e *Entry) parseTCP(attributes Attributes) {
	for a := range attributes.All() {
		if len(a.Value) == 0 {
			continue
		}
		switch a.Type {
		case nl.CTA_PROTOINFO_TCP_STATE:
			e.TCPState = a.Value[0]
		case nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL:
			e.TCPFlags[0] = a.Value[0]
		case nl.CTA_PROTOINFO_TCP_FLAGS_REPLY:
			e.TCPFlags[1] = a.Value[0]
		}
	}
}

// ParseMark returns the mark in the attributes of a conntrack entry.
func ParseMark(attributes Attributes) uint32 { return attributes.Uint32(nl.CTA_MARK) }

func parseTuple(tuple Attributes) Tuple {
	var source, destination netip.Addr
	for a := range tuple.Nested(nl.CTA_TUPLE_IP).All() {
		switch a.Type {
		case nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC:
			source, _ = netip.AddrFromSlice(a.Value)
		case nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST:
			destination, _ = netip.AddrFromSlice(a.Value)
		}
	}
	transport := tuple.Nested(nl.CTA_TUPLE_PROTO)
	return Tuple{
		Protocol:    uint8(transport.Uint32(nl.CTA_PROTO_NUM)),
		Source:      netip.AddrPortFrom(source, uint16(transport.Uint32(nl.CTA_PROTO_SRC_PORT))),
		Destination: netip.AddrPortFrom(destination, uint16(transport.Uint32(nl.CTA_PROTO_DST_PORT))),
	}
}
