package nft

import (
	"encoding/binary"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// Header values and offsets for the rules that filter ICMP packet-too-big errors and keep path MTU probes unfragmented.
const (
	icmpFragmentationNeeded = "\x03\x04"     // ICMP type and code
	ecnBits, ect1           = "\x03", "\x01" // mask and value in the second byte of the IPv4 header
	ipv4DontFragment        = "\x40\x00"     // IPv4 flags and fragment offset: DF
	ipv4FirstFragment       = "\x20\x00"     // IPv4 flags and fragment offset: MF, offset 0
	ipv4ECNOffset           = 1
	ipv4FlagsOffset         = 6
	ipv4ChecksumOffset      = 10
)

func (w *ruleWriter) addPathMTUExpr(e ruleset.Expr) {
	switch e := e.(type) {
	case ruleset.FragmentationNeeded:
		w.requireFamily(unix.NFPROTO_IPV4)
		w.matchProtocol(unix.IPPROTO_ICMP)
		w.add(&expr.Payload{Base: expr.PayloadBaseTransportHeader, Len: 2, DestRegister: firstRegister}, compareExpr(ruleset.Equal, icmpFragmentationNeeded))
	case ruleset.MTUBelow:
		load, size := loadReportedMTU(e.Protocol), binary.BigEndian.AppendUint16(nil, e.Size)
		if load.Len == 4 {
			size = append([]byte{0, 0}, size...)
		}
		w.add(load, &expr.Cmp{Op: expr.CmpOpLt, Register: firstRegister, Data: size})
	case ruleset.FragmentedProbe:
		// Every received packet passes this test, so the comparison that nearly all of them fail precedes that of the
		// family.
		w.add(&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: ipv4FlagsOffset, Len: 2, DestRegister: firstRegister}, compareExpr(ruleset.Equal, ipv4FirstFragment))
		w.requireFamily(unix.NFPROTO_IPV4)
		w.matchECT1()
	case ruleset.SetDontFragment:
		w.requireFamily(unix.NFPROTO_IPV4)
		w.matchECT1()
		w.add(
			&expr.Immediate{Register: firstRegister, Data: []byte(ipv4DontFragment)},
			&expr.Payload{
				OperationType: expr.PayloadWrite, SourceRegister: firstRegister, Base: expr.PayloadBaseNetworkHeader, Offset: ipv4FlagsOffset,
				Len: 2, CsumType: expr.CsumTypeInet, CsumOffset: ipv4ChecksumOffset,
			},
		)
	}
}

// matchECT1 matches IPv4 packets with the ECN codepoint ECT(1). Kith uses that codepoint to mark its path MTU probes,
// which must not be fragmented.
func (w *ruleWriter) matchECT1() {
	w.add(&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: ipv4ECNOffset, Len: 1, DestRegister: firstRegister}, maskExpr(ecnBits), compareExpr(ruleset.Equal, ect1))
}

// loadReportedMTU returns an expression that loads the MTU field of an ICMP or ICMPv6 packet-too-big error.
func loadReportedMTU(protocol uint8) *expr.Payload {
	p := &expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 6, Len: 2, DestRegister: firstRegister}
	if protocol == unix.IPPROTO_ICMPV6 {
		p.Offset, p.Len = 4, 4
	}
	return p
}

// readPathMTUExpr decodes the expressions that addPathMTUExpr encodes. It returns false if the next expression is of
// another kind.
func (r *ruleReader) readPathMTUExpr() (ruleset.Expr, bool) {
	load, ok := r.peek(0).(*expr.Payload)
	if !ok {
		return nil, false
	}
	if cmp, ok := r.peek(1).(*expr.Cmp); ok && cmp.Op == expr.CmpOpLt && len(cmp.Data) >= 2 {
		e := ruleset.MTUBelow{Protocol: unix.IPPROTO_ICMP, Size: binary.BigEndian.Uint16(cmp.Data[len(cmp.Data)-2:])}
		if load.Len == 4 {
			e.Protocol = unix.IPPROTO_ICMPV6
		}
		r.skip(2)
		return e, true
	}
	if load.Base == expr.PayloadBaseNetworkHeader && load.Offset == ipv4ECNOffset {
		r.skip(3)
		if _, writes := r.peek(0).(*expr.Immediate); !writes {
			return ruleset.ECT1{}, true
		}
		r.skip(2)
		return ruleset.SetDontFragment{}, true
	}
	if load.Base == expr.PayloadBaseNetworkHeader && load.Offset == ipv4FlagsOffset {
		r.skip(7)
		return ruleset.FragmentedProbe{}, true
	}
	return nil, false
}

// Constants for a set's "typeof" user data. The nft tool can print a set whose keys are raw packet bytes only if the
// user data gives their position in the packet, as in "typeof @th,192,32".
const (
	nftTypeInteger         = 4 // the nft tool's number for the datatype integer
	typeofUserDataLen      = 40
	nftExprPayload         = 7 // the nft tool's number for a payload expression
	nftBaseTransportHeader = 3
)

// typeofUserData returns the "typeof" user data for a set that is keyed by the destination address quoted in an ICMP
// error. length is the address length in bytes. The result describes only the key, because nft 0.9.8 crashes on "typeof
// … : verdict" in any table.
func typeofUserData(length uint32) []byte {
	offset := uint32(24 * 8)
	if length == 16 {
		offset = 32 * 8
	}
	var payload []byte
	for i, v := range []uint32{0, 0, nftBaseTransportHeader, offset, 8 * length} {
		payload = appendUserDataUint32(payload, userdata.Type(i), v)
	}
	key := userdata.Append(appendUserDataUint32(nil, 0, nftExprPayload), 1, payload)
	return userdata.Append(nil, userdata.NFTNL_UDATA_SET_KEY_TYPEOF, key)
}

// appendUserDataUint32 appends a user data attribute with a value in native byte order.
func appendUserDataUint32(b []byte, typ userdata.Type, v uint32) []byte {
	return userdata.Append(b, typ, []byte(nativeEndian32(v)))
}
