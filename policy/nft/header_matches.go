package nft

import (
	"encoding/binary"
	"net"
	"net/netip"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// loopbackIndex is the index of the loopback interface in every network namespace (LOOPBACK_IFINDEX).
const loopbackIndex = 1

// addHeaderMatch encodes an expression that compares a header field or a property of an interface with a constant.
func (w *ruleWriter) addHeaderMatch(e ruleset.Expr) {
	switch e := e.(type) {
	case ruleset.InPrefix:
		w.matchPrefix(e)
	case ruleset.ToLoopback:
		w.matchPrefix(toLoopback())
	case ruleset.PortIs:
		w.add(loadField(e.Field, firstRegister), compareExpr(ruleset.Equal, string(binary.BigEndian.AppendUint16(nil, e.Number))))
	case ruleset.SYNFlag:
		w.matchTCPFlags(tcpFlagsSYN, ruleset.NotEqual, "\x00")
	case ruleset.ECT1:
		w.requireFamily(unix.NFPROTO_IPV4)
		w.matchECT1()
	case ruleset.NotFromLoopback:
		w.add(&expr.Meta{Key: expr.MetaKeyIIF, Register: firstRegister}, compareExpr(ruleset.NotEqual, nativeEndian32(loopbackIndex)))
	case ruleset.InterfaceGroup:
		load := &expr.Meta{Key: expr.MetaKeyIIFGROUP, Register: firstRegister}
		if e.Field == ruleset.OutInterface {
			load.Key = expr.MetaKeyOIFGROUP
		}
		w.add(load, compareExpr(ruleset.Equal, nativeEndian32(e.Number)))
	case ruleset.ToEthernet:
		w.add(&expr.Meta{Key: expr.MetaKeyOIFTYPE, Register: firstRegister}, compareExpr(ruleset.Equal, linkTypeEthernet))
	}
}

// toLoopback returns the match that is encoded like ruleset.ToLoopback.
func toLoopback() ruleset.InPrefix {
	return ruleset.InPrefix{Field: ruleset.IPDestination, Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{127}), 8)}
}

// matchPrefix loads only the bytes of a prefix that ends at a byte boundary, as the nft tool does.
func (w *ruleWriter) matchPrefix(e ruleset.InPrefix) {
	w.requireFamily(familyOfField(e.Field))
	load, addr := loadField(e.Field, firstRegister).(*expr.Payload), e.Prefix.Addr().AsSlice()
	if e.Prefix.Bits()%8 != 0 {
		w.add(load, maskExpr(string(net.CIDRMask(e.Prefix.Bits(), 8*len(addr)))), compareExpr(e.Op, string(addr)))
		return
	}
	load.Len = uint32(e.Prefix.Bits() / 8)
	w.add(load, compareExpr(e.Op, string(addr[:load.Len])))
}

// readHeaderMatch decodes a comparison of an address or a port. It returns false if the next expression is of another
// kind.
func (r *ruleReader) readHeaderMatch() (ruleset.Expr, bool) {
	load, loads := r.peek(0).(*expr.Payload)
	mask, masked := r.peek(1).(*expr.Bitwise)
	length := 2
	if masked {
		length++
	}
	cmp, compared := r.peek(length - 1).(*expr.Cmp)
	if !loads || !compared || cmp.Op > expr.CmpOpNeq {
		return nil, false
	}
	if field, ok := fieldLoadedBy(load); ok && field.Type() == ruleset.TypeInetService && len(cmp.Data) == 2 {
		r.skip(length)
		return ruleset.PortIs{Field: field, Number: binary.BigEndian.Uint16(cmp.Data)}, true
	}
	for _, field := range []ruleset.Field{ruleset.IPSource, ruleset.IPDestination, ruleset.IP6Source, ruleset.IP6Destination} {
		whole := loadExprByField[field].(expr.Payload)
		if load.Base != whole.Base || load.Offset != whole.Offset {
			continue
		}
		bytes, bits := make([]byte, whole.Len), 8*len(cmp.Data)
		copy(bytes, cmp.Data)
		if masked {
			bits, _ = net.IPMask(mask.Mask).Size()
		}
		addr, _ := netip.AddrFromSlice(bytes)
		prefix, err := addr.Prefix(bits)
		if err != nil || bits == 0 {
			break
		}
		r.skip(length)
		if e := (ruleset.InPrefix{Field: field, Op: ruleset.Op(cmp.Op), Prefix: prefix}); e != toLoopback() {
			return e, true
		}
		return ruleset.ToLoopback{}, true
	}
	return nil, false
}

// readInterfaceGroup decodes a comparison of the group of the interface in field.
func (r *ruleReader) readInterfaceGroup(field ruleset.Field) ruleset.Expr {
	cmp, compared := r.peek(1).(*expr.Cmp)
	if !compared || len(cmp.Data) != 4 {
		return r.fail()
	}
	r.skip(2)
	return ruleset.InterfaceGroup{Field: field, Number: parseNativeEndian32(string(cmp.Data))}
}
