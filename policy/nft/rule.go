package nft

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// firstRegister is the nftables register into which rules load a value to compare, or the first field of a lookup key.
const firstRegister = unix.NFT_REG_1

const (
	tcpFlagsOffset   = 13 // offset of the flags in the TCP header
	tcpFlagsSYN      = "\x02"
	tcpFlagsSYNACK   = "\x12"
	tcpFlagRST       = "\x04"
	tcpFlagsMask     = "\x17" // FIN, SYN, RST and ACK
	tcpOptionMSS     = 2      // kind of the TCP option; its layout is kind, length, two-byte size
	linkTypeEthernet = "\x01\x00"
)

// Conntrack keys for the addresses of one IP family, which neither x/sys/unix nor google/nftables defines.
const (
	ctSourceIP       expr.CtKey = 19 // NFT_CT_SRC_IP
	ctDestinationIP  expr.CtKey = 20 // NFT_CT_DST_IP
	ctSourceIP6      expr.CtKey = 21 // NFT_CT_SRC_IP6
	ctDestinationIP6 expr.CtKey = 22 // NFT_CT_DST_IP6
)

// The conntrack status bits that rules test: IPS_CONFIRMED and IPS_DST_NAT.
const (
	ctStatusConfirmed = 1 << 3
	ctStatusDNAT      = 1 << 5
)

// loadExprByField maps each field to the expression that loads it, without the destination register, which loadField
// sets.
var loadExprByField = [...]any{
	ruleset.InInterface:        expr.Meta{Key: expr.MetaKeyIIFNAME},
	ruleset.OutInterface:       expr.Meta{Key: expr.MetaKeyOIFNAME},
	ruleset.EtherSource:        expr.Payload{Base: expr.PayloadBaseLLHeader, Offset: 6, Len: 6},
	ruleset.IPSource:           expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 4},
	ruleset.IPDestination:      expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
	ruleset.IP6Source:          expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 8, Len: 16},
	ruleset.IP6Destination:     expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 24, Len: 16},
	ruleset.OriginalSource:     expr.Ct{Key: ctSourceIP, Direction: uint32(ruleset.Original)},
	ruleset.OriginalSource6:    expr.Ct{Key: ctSourceIP6, Direction: uint32(ruleset.Original)},
	ruleset.ReplySource:        expr.Ct{Key: ctSourceIP, Direction: uint32(ruleset.Reply)},
	ruleset.ReplySource6:       expr.Ct{Key: ctSourceIP6, Direction: uint32(ruleset.Reply)},
	ruleset.ConnProtocol:       expr.Ct{Key: expr.CtKeyPROTOCOL},
	ruleset.ServerPort:         expr.Ct{Key: expr.CtKeyPROTOSRC, Direction: uint32(ruleset.Reply)},
	ruleset.L4Proto:            expr.Meta{Key: expr.MetaKeyL4PROTO},
	ruleset.SourcePort:         expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 2},
	ruleset.DestinationPort:    expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
	ruleset.Priority:           expr.Meta{Key: expr.MetaKeyPRIORITY},
	ruleset.QuotedDestination:  expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 24, Len: 4},
	ruleset.QuotedDestination6: expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 32, Len: 16},

	ruleset.OriginalDestination:     expr.Ct{Key: ctDestinationIP, Direction: uint32(ruleset.Original)},
	ruleset.OriginalDestination6:    expr.Ct{Key: ctDestinationIP6, Direction: uint32(ruleset.Original)},
	ruleset.OriginalSourcePort:      expr.Ct{Key: expr.CtKeyPROTOSRC, Direction: uint32(ruleset.Original)},
	ruleset.OriginalDestinationPort: expr.Ct{Key: expr.CtKeyPROTODST, Direction: uint32(ruleset.Original)},
}

var kernelVerdictKinds = [...]expr.VerdictKind{
	ruleset.Accept: expr.VerdictAccept, ruleset.Drop: expr.VerdictDrop, ruleset.Return: expr.VerdictReturn,
	ruleset.Jump: expr.VerdictJump, ruleset.Goto: expr.VerdictGoto,
}

// ruleWriter encodes a rule's expressions as kernel expressions. In a table of family inet, a field of one IP family
// must be preceded by a check of the packet's family, as the nft tool emits and expects. The writer tracks which checks
// it has already added.
type ruleWriter struct {
	setSpecs        map[string]ruleset.SetSpec
	out             []expr.Any
	checkedFamily   byte
	checkedEthernet bool
}

func encodeExprs(rule ruleset.Rule, specs map[string]ruleset.SetSpec) ([]expr.Any, error) {
	w := ruleWriter{setSpecs: specs}
	for _, e := range rule.Exprs {
		if err := w.addExpr(e); err != nil {
			return nil, fmt.Errorf("%s: %w", e, err)
		}
	}
	return w.out, nil
}

func (w *ruleWriter) add(e ...expr.Any) { w.out = append(w.out, e...) }

func (w *ruleWriter) addExpr(e ruleset.Expr) error {
	switch e := e.(type) {
	case ruleset.Interface:
		if len(e.Name) >= unix.IFNAMSIZ {
			return fmt.Errorf("the name is longer than %d bytes", unix.IFNAMSIZ-1)
		}
		w.add(loadField(e.Field, firstRegister), compareExpr(e.Op, encodeInterfaceName(e.Name)))
	case ruleset.State:
		w.add(&expr.Ct{Key: expr.CtKeySTATE, Register: firstRegister}, maskExpr(nativeEndian32(uint32(e.States))), compareExpr(ruleset.NotEqual, nativeEndian32(0)))
	case ruleset.HasDNAT:
		w.matchConnStatus(ctStatusDNAT, ruleset.NotEqual)
	case ruleset.InPrefix, ruleset.PortIs, ruleset.SYNFlag, ruleset.ECT1, ruleset.NotFromLoopback, ruleset.ToEthernet, ruleset.ToLoopback, ruleset.InterfaceGroup:
		w.addHeaderMatch(e)
	case ruleset.NoDNAT:
		w.matchConnStatus(ctStatusDNAT, ruleset.Equal)
	case ruleset.Unconfirmed:
		w.matchConnStatus(ctStatusConfirmed, ruleset.Equal)
	case ruleset.Direction:
		w.add(&expr.Ct{Key: expr.CtKeyDIRECTION, Register: firstRegister}, compareExpr(ruleset.Equal, string([]byte{byte(e.Of)})))
	case ruleset.Protocol:
		w.matchProtocol(e.Number)
	case ruleset.NotSYN:
		w.matchTCPFlags(tcpFlagsMask, ruleset.NotEqual, tcpFlagsSYN)
	case ruleset.SYNACK:
		w.matchTCPFlags(tcpFlagsMask, ruleset.Equal, tcpFlagsSYNACK)
	case ruleset.ResetFlag:
		w.matchTCPFlags(tcpFlagRST, ruleset.NotEqual, "\x00")
	case ruleset.ClampMSS:
		w.clampMSS()
	case ruleset.ICMPType:
		return w.matchICMPType(e)
	case ruleset.Arrived, ruleset.SetArrived, ruleset.Mark, ruleset.SetMark, ruleset.ConnLabel, ruleset.AddConnLabel:
		w.addMarkExpr(e)
	case ruleset.FragmentationNeeded, ruleset.MTUBelow, ruleset.SetDontFragment, ruleset.FragmentedProbe:
		w.addPathMTUExpr(e)
	case ruleset.ConnMark:
		w.matchConnMark(e)
	case ruleset.HasSocket:
		w.add(loadSocketTransparent(), compareExpr(ruleset.Equal, "\x00"))
	case ruleset.Unroutable:
		w.add(unroutableExprs()...)
	case ruleset.TimeBefore:
		w.matchTimeBefore(e)
	case ruleset.PriorityIsZero:
		w.add(loadField(ruleset.Priority, firstRegister), compareExpr(ruleset.Equal, nativeEndian32(0)))
	case ruleset.Lookup:
		if err := w.loadKey(e.Fields, e.Set); err != nil {
			return err
		}
		w.add(&expr.Lookup{SourceRegister: firstRegister, SetName: e.Set, Invert: e.Op == ruleset.NotEqual})
	case ruleset.VerdictMap:
		if err := w.loadKey(e.Fields, e.Map); err != nil {
			return err
		}
		w.add(&expr.Lookup{SourceRegister: firstRegister, SetName: e.Map, IsDestRegSet: true, DestRegister: unix.NFT_REG_VERDICT})
	default:
		return w.addAction(e)
	}
	return nil
}

func (w *ruleWriter) addAction(e ruleset.Expr) error {
	setPriority := &expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: firstRegister}
	switch e := e.(type) {
	case ruleset.SetPriorityFromMap:
		if err := w.loadKey([]ruleset.Field{e.Field}, e.Map); err != nil {
			return err
		}
		w.add(&expr.Lookup{SourceRegister: firstRegister, SetName: e.Map, IsDestRegSet: true, DestRegister: firstRegister}, setPriority)
	case ruleset.ClearPriority:
		w.add(&expr.Immediate{Register: firstRegister, Data: []byte(nativeEndian32(0))}, setPriority)
	case ruleset.SetPriorityUnknown:
		w.add(&expr.Immediate{Register: firstRegister, Data: []byte(nativeEndian32(ruleset.UnknownIdentity))}, setPriority)
	case ruleset.SetConnMark:
		w.setConnMark(e)
	case ruleset.Update:
		if err := w.loadKey(e.Fields, e.Set); err != nil {
			return err
		}
		w.add(&expr.Dynset{SrcRegKey: firstRegister, SetName: e.Set, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: time.Duration(e.Seconds) * time.Second})
	case ruleset.Reset:
		w.add(&expr.Reject{Type: unix.NFT_REJECT_TCP_RST})
	case ruleset.Counter:
		w.add(&expr.Counter{})
	case ruleset.OverRate:
		w.add(&expr.Limit{Type: expr.LimitTypePkts, Rate: uint64(e.PerSecond), Unit: expr.LimitTimeSecond, Burst: e.Burst, Over: true})
	case ruleset.Log:
		w.add(&expr.Limit{Type: expr.LimitTypePkts, Rate: uint64(e.PerSecond), Unit: expr.LimitTimeSecond, Burst: e.Burst}, nflogExpr(e))
	case ruleset.Masquerade:
		w.add(&expr.Masq{FullyRandom: true})
	case ruleset.SourceNAT:
		w.add(sourceNATExprs(e)...)
	case ruleset.SourceToServer:
		w.setSourceToServer(e)
	case ruleset.KeepSource:
		w.natToSelf(expr.NATTypeSourceNAT, e.Field)
	case ruleset.KeepDestination:
		w.natToSelf(expr.NATTypeDestNAT, e.Field)
	case ruleset.Verdict:
		w.add(encodeVerdict(e))
	default:
		return fmt.Errorf("unsupported expression %T", e)
	}
	return nil
}

// nflogExpr returns an expression that logs a packet to NFLOG.
func nflogExpr(r ruleset.Log) *expr.Log {
	return &expr.Log{Key: 1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX, Group: cmp.Or(r.Group, ruleset.LogGroup), Data: []byte(r.Prefix)}
}

// loadSocketTransparent returns an expression that ends the rule if the packet has no local socket.
func loadSocketTransparent() *expr.Socket {
	return &expr.Socket{Key: expr.SocketKeyTransparent, Register: firstRegister}
}

// matchConnStatus compares a bit of the conntrack status with zero.
func (w *ruleWriter) matchConnStatus(bit uint32, op ruleset.Op) {
	w.add(&expr.Ct{Key: expr.CtKeySTATUS, Register: firstRegister}, maskExpr(nativeEndian32(bit)), compareExpr(op, nativeEndian32(0)))
}

func (w *ruleWriter) matchProtocol(number uint8) {
	w.add(loadField(ruleset.L4Proto, firstRegister), compareExpr(ruleset.Equal, string([]byte{number})))
}

// matchTCPFlags compares the masked flags of a TCP packet with value.
func (w *ruleWriter) matchTCPFlags(compared string, op ruleset.Op, value string) {
	w.matchProtocol(unix.IPPROTO_TCP)
	w.add(loadTransportByte(tcpFlagsOffset), maskExpr(compared), compareExpr(op, value))
}

// clampMSS lowers the MSS option to fit the route, in every packet with the SYN flag, including SYN-ACK.
func (w *ruleWriter) clampMSS() {
	w.addHeaderMatch(ruleset.SYNFlag{})
	w.add(&expr.Rt{Key: expr.RtTCPMSS, Register: firstRegister})
	w.add(&expr.Byteorder{SourceRegister: firstRegister, DestRegister: firstRegister, Op: expr.ByteorderHton, Len: 2, Size: 2})
	w.add(&expr.Exthdr{SourceRegister: firstRegister, Op: expr.ExthdrOpTcpopt, Type: tcpOptionMSS, Offset: 2, Len: 2})
}

func (w *ruleWriter) matchICMPType(e ruleset.ICMPType) error {
	switch e.Protocol {
	case unix.IPPROTO_ICMP:
		w.requireFamily(unix.NFPROTO_IPV4)
	case unix.IPPROTO_ICMPV6:
		w.requireFamily(unix.NFPROTO_IPV6)
	default:
		return fmt.Errorf("protocol %d has no ICMP types", e.Protocol)
	}
	w.matchProtocol(e.Protocol)
	w.add(loadTransportByte(0), compareExpr(ruleset.Equal, string([]byte{e.Type})))
	return nil
}

// loadKey loads the fields of a set's key into consecutive registers for a lookup.
func (w *ruleWriter) loadKey(fields []ruleset.Field, set string) error {
	spec, ok := w.setSpecs[set]
	if !ok {
		return fmt.Errorf("there is no set %s", set)
	}
	if len(fields) != len(spec.Key) {
		return fmt.Errorf("set %s has %d fields in its key, not %d", set, len(spec.Key), len(fields))
	}
	if slices.Contains(fields, ruleset.EtherSource) && !w.checkedEthernet {
		w.add(&expr.Meta{Key: expr.MetaKeyIIFTYPE, Register: firstRegister}, compareExpr(ruleset.Equal, linkTypeEthernet))
		w.checkedEthernet = true
	}
	for _, f := range fields {
		if family := familyOfField(f); family != 0 {
			w.requireFamily(family)
		}
	}
	offsetWords := 0
	for i, f := range fields {
		if f.Type() != spec.Key[i] {
			return fmt.Errorf("field %d of set %s is of type %s, not %s", i+1, set, spec.Key[i], f.Type())
		}
		w.add(loadField(f, registerAt(offsetWords)))
		if f.Type() == ruleset.TypeClassID && isConcatOfIntervals(spec) {
			w.add(toNetworkOrderExpr(registerAt(offsetWords)))
		}
		offsetWords += sizeInWords(f.Type())
	}
	return nil
}

// requireFamily adds a check of the packet's IP family, unless the rule already has that check. It matches the
// EtherType if the rule has already checked for an Ethernet interface, and meta nfproto otherwise.
func (w *ruleWriter) requireFamily(family byte) {
	if w.checkedFamily == family {
		return
	}
	w.checkedFamily = family
	if !w.checkedEthernet {
		w.add(&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: firstRegister}, compareExpr(ruleset.Equal, string([]byte{family})))
		return
	}
	ethertype := "\x08\x00"
	if family == unix.NFPROTO_IPV6 {
		ethertype = "\x86\xdd"
	}
	w.add(&expr.Payload{Base: expr.PayloadBaseLLHeader, Offset: 12, Len: 2, DestRegister: firstRegister}, compareExpr(ruleset.Equal, ethertype))
}

func familyOfField(f ruleset.Field) byte {
	switch f {
	case ruleset.IPSource, ruleset.IPDestination:
		return unix.NFPROTO_IPV4
	case ruleset.IP6Source, ruleset.IP6Destination:
		return unix.NFPROTO_IPV6
	}
	return 0
}

func loadField(f ruleset.Field, register uint32) expr.Any {
	switch l := loadExprByField[f].(type) {
	case expr.Payload:
		l.DestRegister = register
		return &l
	case expr.Ct:
		l.Register = register
		return &l
	default:
		m := l.(expr.Meta)
		m.Register = register
		return &m
	}
}

// toNetworkOrderExpr returns an expression that converts a 32-bit register to network byte order, which range
// comparisons in a concatenated set need. Unlike some nft versions, Kith emits no conversion for the single byte of
// l4proto, because some kernels reject it.
func toNetworkOrderExpr(register uint32) expr.Any {
	return &expr.Byteorder{SourceRegister: register, DestRegister: register, Op: expr.ByteorderHton, Len: 4, Size: 4}
}

// natToSelf translates an address of the packet to itself, which keeps later NAT rules from changing it.
func (w *ruleWriter) natToSelf(kind expr.NATType, f ruleset.Field) {
	w.requireFamily(familyOfField(f))
	w.add(loadField(f, firstRegister), natExpr(kind, familyOfField(f)))
}

// natExpr returns an expression that rewrites the source or destination to the address in the first register.
func natExpr(kind expr.NATType, family byte) *expr.NAT {
	return &expr.NAT{Type: kind, Family: uint32(family), RegAddrMin: firstRegister, RegAddrMax: firstRegister}
}

func sourceNATExprs(e ruleset.SourceNAT) []expr.Any {
	address := &expr.Immediate{Register: firstRegister, Data: e.To.AsSlice()}
	nat := natExpr(expr.NATTypeSourceNAT, familyOfAddr(e.To))
	if e.FirstPort == 0 {
		nat.FullyRandom = e.RandomPort
		return []expr.Any{address, nat}
	}
	nat.RegProtoMin = unix.NFT_REG_2
	nat.RegProtoMax = unix.NFT_REG_3
	nat.Specified = true
	nat.FullyRandom = true
	return []expr.Any{
		address, &expr.Immediate{Register: nat.RegProtoMin, Data: binary.BigEndian.AppendUint16(nil, e.FirstPort)},
		&expr.Immediate{Register: nat.RegProtoMax, Data: binary.BigEndian.AppendUint16(nil, e.LastPort)}, nat,
	}
}

func familyOfAddr(a netip.Addr) byte {
	if a.Is6() {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

func loadTransportByte(offset uint32) expr.Any {
	return &expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 1, DestRegister: firstRegister}
}

func maskExpr(bits string) *expr.Bitwise {
	return &expr.Bitwise{SourceRegister: firstRegister, DestRegister: firstRegister, Len: uint32(len(bits)), Mask: []byte(bits), Xor: make([]byte, len(bits))}
}

func compareExpr(op ruleset.Op, data string) expr.Any {
	return &expr.Cmp{Op: expr.CmpOp(op), Register: firstRegister, Data: []byte(data)}
}

func encodeVerdict(v ruleset.Verdict) *expr.Verdict {
	return &expr.Verdict{Kind: kernelVerdictKinds[v.Kind], Chain: v.Chain}
}

// encodeInterfaceName returns the bytes that the kernel compares: the NUL-padded name, or only the prefix of a name
// that ends in "*".
func encodeInterfaceName(name string) string {
	if prefix, ok := strings.CutSuffix(name, "*"); ok {
		return prefix
	}
	return name + strings.Repeat("\x00", unix.IFNAMSIZ-len(name))
}

// registerAt returns the number of the nftables register that starts at the given offset, in 32-bit words. Where a
// 128-bit and a 32-bit register start at the same offset, it returns the 128-bit one, as the kernel does in its dumps.
func registerAt(offsetWords int) uint32 {
	if offsetWords%4 == 0 {
		return unix.NFT_REG_1 + uint32(offsetWords/4)
	}
	return unix.NFT_REG32_00 + uint32(offsetWords)
}

func sizeInWords(t ruleset.Type) int { return (t.Size() + 3) / 4 }
