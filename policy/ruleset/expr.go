package ruleset

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/identity"
)

// Type is the nftables data type of one field of a set key, or of a map's values.
type Type uint8

// The data types that Kith's sets use. TypeQuoted4 and TypeQuoted6 are the destination IP of the packet quoted in an
// ICMP error. TypeVerdict is valid only for map values.
const (
	TypeNone Type = iota
	TypeIfName
	TypeEtherAddr
	TypeIPv4Addr
	TypeIPv6Addr
	TypeInetProto
	TypeInetService
	TypeClassID
	TypeQuoted4
	TypeQuoted6
	TypeVerdict
)

var typeInfo = [...]struct {
	name string
	size int
}{
	TypeNone: {"", 0}, TypeIfName: {"ifname", 16}, TypeEtherAddr: {"ether_addr", 6}, TypeIPv4Addr: {"ipv4_addr", 4},
	TypeIPv6Addr: {"ipv6_addr", 16}, TypeInetProto: {"inet_proto", 1}, TypeInetService: {"inet_service", 2},
	TypeClassID: {"classid", 4}, TypeQuoted4: {"@th,192,32", 4}, TypeQuoted6: {"@th,256,128", 16}, TypeVerdict: {"verdict", 0},
}

// String returns the type's name in nft syntax.
func (t Type) String() string { return typeInfo[t].name }

// Size returns the type's length in bytes, without the padding that a concatenation adds.
func (t Type) Size() int { return typeInfo[t].size }

// UnknownIdentity is the identity number of an IP in a pod CIDR whose pod this node does not know.
const UnknownIdentity = identity.UnknownNumber

// ArrivedBit is set in the packet mark of packets that this node received. In the output hook it distinguishes packets
// that IPVS forwards, which have the bit, from locally generated packets, which do not.
const ArrivedBit = 1 << 24

// LogGroup is the NFLOG group to which denied packets are logged.
const LogGroup = 7955

// ReplyLogSuffix is appended to the NFLOG prefix of packets in their connection's reply direction. It is needed on
// kernels without CONFIG_NETFILTER_NETLINK_GLUE_CT, which attach no conntrack entry to an NFLOG message: the listener
// could not otherwise distinguish a reply from a new connection to the client.
const ReplyLogSuffix = " reply"

// Field is a value that a rule loads from a packet, its metadata or its conntrack entry.
type Field uint8

// The fields that rules match on. In a conntrack entry, OriginalSource is the client's IP, OriginalDestination is the
// IP that the client dialed, and ReplySource and ServerPort are the server's IP and port after DNAT. For an ICMP error,
// the conntrack fields are those of the connection that the error refers to.
const (
	InInterface Field = iota
	OutInterface
	EtherSource
	IPSource
	IPDestination
	IP6Source
	IP6Destination
	OriginalSource
	OriginalSource6
	ReplySource
	ReplySource6
	ConnProtocol
	ServerPort
	L4Proto
	SourcePort
	DestinationPort
	Priority
	QuotedDestination  // destination IP of the packet quoted in an ICMP error
	QuotedDestination6 // destination IP of the packet quoted in an ICMPv6 error
	OriginalDestination
	OriginalDestination6
	OriginalSourcePort
	OriginalDestinationPort // the port that the client dialed
)

var fieldInfo = [...]struct {
	text string
	typ  Type
}{
	InInterface: {"iifname", TypeIfName}, OutInterface: {"oifname", TypeIfName}, EtherSource: {"ether saddr", TypeEtherAddr},
	IPSource: {"ip saddr", TypeIPv4Addr}, IPDestination: {"ip daddr", TypeIPv4Addr},
	IP6Source: {"ip6 saddr", TypeIPv6Addr}, IP6Destination: {"ip6 daddr", TypeIPv6Addr},
	OriginalSource: {"ct original ip saddr", TypeIPv4Addr}, OriginalSource6: {"ct original ip6 saddr", TypeIPv6Addr},
	ReplySource: {"ct reply ip saddr", TypeIPv4Addr}, ReplySource6: {"ct reply ip6 saddr", TypeIPv6Addr},
	ConnProtocol: {"ct protocol", TypeInetProto}, ServerPort: {"ct reply proto-src", TypeInetService},
	L4Proto: {"meta l4proto", TypeInetProto}, SourcePort: {"th sport", TypeInetService}, DestinationPort: {"th dport", TypeInetService},
	Priority:          {"meta priority", TypeClassID},
	QuotedDestination: {"@th,192,32", TypeQuoted4}, QuotedDestination6: {"@th,256,128", TypeQuoted6},
	OriginalDestination: {"ct original ip daddr", TypeIPv4Addr}, OriginalDestination6: {"ct original ip6 daddr", TypeIPv6Addr},
	OriginalSourcePort: {"ct original proto-src", TypeInetService}, OriginalDestinationPort: {"ct original proto-dst", TypeInetService},
}

// String returns the field in nft syntax.
func (f Field) String() string { return fieldInfo[f].text }

// Type returns the field's data type.
func (f Field) Type() Type { return fieldInfo[f].typ }

func joinFields(fs []Field) string {
	s := make([]string, len(fs))
	for i, f := range fs {
		s[i] = f.String()
	}
	return strings.Join(s, " . ")
}

// Expr is one expression of a rule. Only this package implements it, so the printer, the netlink encoder (policy/nft)
// and the simulator (policy/sim) can handle every type. As in the kernel, an expression does not match if the
// packet lacks the field, such as the port of an ICMP packet or the conntrack entry of an untracked one.
type Expr interface {
	fmt.Stringer
	isExpr()
}

type (
	// Interface matches an interface name. A Name that ends in * matches by prefix.
	Interface struct {
		Field Field
		Op    Op
		Name  string
	}
	// State matches packets whose conntrack state is one of States.
	State struct{ States CTState }
	// HasDNAT matches packets of connections with DNAT, such as connections to a Service.
	HasDNAT struct{}
	// Unconfirmed matches the packet that creates a conntrack entry, which the kernel confirms only after the packet
	// has passed all hooks. Later packets of an unanswered connection also have the state new, but do not match.
	Unconfirmed struct{}
	// OverRate matches packets that exceed a rate limit. Each rule has its own token bucket.
	OverRate struct{ PerSecond, Burst uint32 }
	// Log logs packets to the NFLOG group LogGroup, with Prefix as the log prefix. Packets that exceed the rate limit
	// do not match.
	Log struct {
		Prefix           string
		PerSecond, Burst uint32
		Group            uint16 // replaces LogGroup if it is not zero
	}
	// HasSocket matches received packets for which a local TCP or UDP socket exists, unless it belongs to a transparent
	// proxy. The kernel rejects it in chains that the forward hook can reach.
	HasSocket struct{}
	// Unroutable matches packets whose destination is not an address of the node, and has no route or only an
	// unreachable one (prerouting hook only).
	Unroutable struct{}
	// Direction matches packets in the original or the reply direction of their connection.
	Direction struct{ Of CTDirection }
	// Protocol matches the transport protocol number.
	Protocol struct{ Number uint8 }
	// NotSYN matches TCP packets other than the initial SYN: (fin|syn|rst|ack) != syn.
	NotSYN struct{}
	// ClampMSS matches TCP packets with the SYN flag, and lowers their MSS option to fit the route MTU of both
	// directions. It never raises the MSS.
	ClampMSS struct{}
	// ResetFlag matches TCP packets with the RST flag.
	ResetFlag struct{}
	// ICMPType matches the type of an ICMP (Protocol 1) or ICMPv6 (Protocol 58) message.
	ICMPType struct {
		Protocol uint8
		Type     uint8
	}
	// FragmentationNeeded matches the ICMP error "fragmentation needed". The ICMPv6 equivalent is ICMPType{58, 2}.
	FragmentationNeeded struct{}
	// MTUBelow matches an ICMP "fragmentation needed" (Protocol 1) or ICMPv6 "packet too big" (Protocol 58) error that
	// reports an MTU below Size. It checks only the MTU field, so the rule must check the ICMP type separately.
	MTUBelow struct {
		Protocol uint8
		Size     uint16
	}
	// SetDontFragment sets the Don't Fragment flag on IPv4 packets whose ECN field is ECT(1), which marks path MTU probes.
	// Since Linux 7.2 it has no effect, because rules may not write the fragment flags (nft_nh_write_ok_ip4).
	SetDontFragment struct{}
	// FragmentedProbe matches the first fragment of an IPv4 packet whose ECN field is ECT(1): a path MTU probe that was
	// fragmented.
	FragmentedProbe struct{}
	// Lookup matches when the concatenation of Fields is (or is not) in a set.
	Lookup struct {
		Fields []Field
		Op     Op
		Set    string
	}
	// Update adds the concatenation of Fields to a dynamic set, or restarts the timeout of the existing element.
	Update struct {
		Fields  []Field
		Set     string
		Seconds uint32 // the element's timeout, or zero for that of the set
	}
	// VerdictMap looks up the concatenation of Fields in a verdict map and applies the verdict. If there is no such
	// element, evaluation continues with the next rule.
	VerdictMap struct {
		Fields []Field
		Map    string
	}
	// SetPriorityFromMap looks up Field in a map and stores the result in the packet's priority, which Kith uses as a
	// scratch register for the identity number. If there is no such element, the rule does not match.
	SetPriorityFromMap struct {
		Field Field
		Map   string
	}
	// ClearPriority sets the packet's priority to zero.
	ClearPriority struct{}
	// PriorityIsZero matches packets whose priority is zero.
	PriorityIsZero struct{}
	// SetPriorityUnknown sets the packet's priority to Unknown, which is never the number of an identity.
	SetPriorityUnknown struct{}
	// SetArrived sets ArrivedBit in the packet mark, and leaves the other bits unchanged.
	SetArrived struct{}
	// Arrived matches packets whose mark has ArrivedBit.
	Arrived struct{}
	// ToLoopback matches IPv4 packets for 127.0.0.0/8. It costs less than a set lookup.
	ToLoopback struct{}
	// ConnMark matches connections whose conntrack mark, ANDed with Mask, equals Value.
	ConnMark struct{ Mask, Value uint32 }
	// SetConnMark replaces the conntrack mark.
	SetConnMark struct{ Value uint32 }
	// Reset drops a TCP segment and responds with a RST, as RFC 9293 §3.10.7.1 specifies for a connection that does not
	// exist. A RST gets no response.
	Reset struct{}
	// TimeBefore matches while the node's clock is before Second, a Unix time.
	TimeBefore struct{ Second int64 }
	// Counter counts packets and bytes.
	Counter struct{}
	// Masquerade rewrites the source IP to that of the outgoing interface (nat chains only). The source port is random
	// (fully-random). Otherwise two pods that use the same port at the same time would race for the next free one, and
	// the second connection would be lost.
	Masquerade struct{}
	// KeepSource applies SNAT to the packet's own source IP, given as Field (nat chains only). This NAT binding
	// prevents later chains from rewriting the source.
	KeepSource struct{ Field Field }
	// KeepDestination applies DNAT to the packet's own destination IP, so that later chains cannot rewrite it.
	KeepDestination struct{ Field Field }
	// SourceNAT rewrites the source IP to To, which must be of the packet's family (nat chains only). Unlike a
	// masqueraded connection, this one survives a change of the outgoing interface. If FirstPort and LastPort are set,
	// the source port is chosen at random from that range, and the rule must match a Protocol first. Otherwise the port
	// is kept if possible, or chosen like that of Masquerade if RandomPort is set.
	SourceNAT struct {
		To                  netip.Addr
		FirstPort, LastPort uint16
		RandomPort          bool
	}
)

// Equal reports whether both expressions have the same address and port range.
func (n SourceNAT) Equal(other SourceNAT) bool { return n == other }

// Op is the comparison operator of a match.
type Op uint8

// The comparison operators.
const (
	Equal Op = iota
	NotEqual
)

func (o Op) String() string {
	if o == NotEqual {
		return "!= "
	}
	return ""
}

// CTState is a bit mask of conntrack states, with the kernel's values (NF_CT_STATE_BIT).
type CTState uint32

// The conntrack states that rules match on.
const (
	StateInvalid     CTState = 1
	StateEstablished CTState = 2
	StateRelated     CTState = 4
	StateNew         CTState = 8
	StateUntracked   CTState = 64
)

// CTDirection is the direction of a packet in its connection, with the kernel's values.
type CTDirection uint8

// The conntrack directions: Original is from client to server, and Reply from server to client.
const (
	Original CTDirection = 0
	Reply    CTDirection = 1
)

// VerdictKind is the type of an nftables verdict.
type VerdictKind uint8

// The nftables verdicts. VerdictNone is the zero value, for elements that have no verdict.
const (
	VerdictNone VerdictKind = iota
	Accept
	Drop
	Return
	Jump
	Goto
)

// Verdict is the last expression of a rule, or a value of a verdict map. Chain is set only for Jump and Goto.
type Verdict struct {
	Kind  VerdictKind
	Chain string
}

func (v Verdict) String() string {
	words := [...]string{"", "accept", "drop", "return", "jump ", "goto "}
	return words[v.Kind] + v.Chain
}

func (Interface) isExpr()          {}
func (State) isExpr()              {}
func (HasDNAT) isExpr()            {}
func (Unconfirmed) isExpr()        {}
func (OverRate) isExpr()           {}
func (HasSocket) isExpr()          {}
func (Unroutable) isExpr()         {}
func (Log) isExpr()                {}
func (Direction) isExpr()          {}
func (Protocol) isExpr()           {}
func (NotSYN) isExpr()             {}
func (ClampMSS) isExpr()           {}
func (ICMPType) isExpr()           {}
func (Lookup) isExpr()             {}
func (Update) isExpr()             {}
func (VerdictMap) isExpr()         {}
func (SetPriorityFromMap) isExpr() {}
func (ClearPriority) isExpr()      {}
func (PriorityIsZero) isExpr()     {}
func (SetPriorityUnknown) isExpr() {}
func (SetArrived) isExpr()         {}
func (Arrived) isExpr()            {}
func (ToLoopback) isExpr()         {}
func (ConnMark) isExpr()           {}
func (SetConnMark) isExpr()        {}
func (ResetFlag) isExpr()          {}
func (Reset) isExpr()              {}
func (TimeBefore) isExpr()         {}
func (Counter) isExpr()            {}
func (Masquerade) isExpr()         {}
func (KeepSource) isExpr()         {}
func (KeepDestination) isExpr()    {}
func (SourceNAT) isExpr()          {}
func (Verdict) isExpr()            {}

func (FragmentationNeeded) isExpr() {}
func (MTUBelow) isExpr()            {}
func (FragmentedProbe) isExpr()     {}
func (SetDontFragment) isExpr()     {}
