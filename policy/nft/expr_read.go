package nft

import (
	"encoding/binary"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// parseExprs parses the expression list of a dumped rule. An unknown expression becomes nil. A byte order conversion of
// a single byte, which the nft tool emits, has no effect and is omitted.
func parseExprs(b []byte) []expr.Any {
	var out []expr.Any
	forEachExpr(b, func(name string, data []byte) {
		e := parseExpr(name, data)
		if swap, ok := e.(*expr.Byteorder); !ok || swap.Len != 1 {
			out = append(out, e)
		}
	})
	return out
}

// forEachExpr calls do with the name and attributes of each expression in a rule's expression list.
func forEachExpr(b []byte, do func(name string, data []byte)) {
	for _, elem := range attributes(b) {
		name, data := "", []byte(nil)
		for _, a := range attributes(elem.data) {
			switch a.typ {
			case unix.NFTA_EXPR_NAME:
				name = text(a.data)
			case unix.NFTA_EXPR_DATA:
				data = a.data
			}
		}
		do(name, data)
	}
}

func parseExpr(name string, b []byte) expr.Any {
	switch name {
	case "meta":
		return unmarshalExpr(&expr.Meta{}, b)
	case "payload":
		return unmarshalExpr(&expr.Payload{}, b)
	case "cmp":
		return unmarshalExpr(&expr.Cmp{}, b)
	case "bitwise":
		return unmarshalExpr(&expr.Bitwise{}, b)
	case "lookup":
		return unmarshalExpr(&expr.Lookup{}, b)
	case "dynset":
		return unmarshalExpr(&expr.Dynset{}, b)
	case "exthdr":
		return unmarshalExpr(&expr.Exthdr{}, b)
	case "masq":
		return unmarshalExpr(&expr.Masq{}, b)
	case "nat":
		return unmarshalExpr(&expr.NAT{}, b)
	case "reject":
		return unmarshalExpr(&expr.Reject{}, b)
	case "limit":
		return unmarshalExpr(&expr.Limit{}, b)
	case "log":
		return unmarshalExpr(&expr.Log{}, b)
	case "counter":
		return &expr.Counter{} // counter values are not part of the desired state
	case "ct":
		return operandsOf(b).parseConntrackExpr()
	case "byteorder":
		return operandsOf(b).parseByteorderExpr()
	case "immediate":
		return operandsOf(b).parseImmediateExpr()
	case "rt":
		return operandsOf(b).parseRouteExpr()
	}
	return nil
}

func unmarshalExpr(e expr.Any, b []byte) expr.Any {
	if err := expr.Unmarshal(unix.NFPROTO_INET, b, e); err != nil {
		return nil
	}
	return e
}

// operands holds the attributes of a set element, or of an expression that google/nftables v0.3.0 cannot decode,
// indexed by attribute type.
type operands [16][]byte

func operandsOf(b []byte) *operands {
	var v operands
	for _, a := range attributes(b) {
		if int(a.typ) < len(v) {
			v[a.typ] = a.data
		}
	}
	return &v
}

func (v *operands) nested(typ int) string {
	for _, a := range attributes(v[typ]) {
		if a.typ == unix.NFTA_DATA_VALUE {
			return string(a.data)
		}
	}
	return ""
}

// parseConntrackExpr decodes a ct expression. The library's decoder expects four bytes for the direction, which has
// one.
func (v *operands) parseConntrackExpr() expr.Any {
	e := expr.Ct{Key: expr.CtKey(number(v[unix.NFTA_CT_KEY])), Register: number(v[unix.NFTA_CT_DREG])}
	if register := v[unix.NFTA_CT_SREG]; register != nil {
		e.SourceRegister, e.Register = true, number(register)
	}
	if direction := v[unix.NFTA_CT_DIRECTION]; len(direction) == 1 {
		e.Direction = uint32(direction[0])
	}
	return &e
}

// parseByteorderExpr decodes a byteorder expression, which the library cannot.
func (v *operands) parseByteorderExpr() expr.Any {
	return &expr.Byteorder{
		SourceRegister: number(v[unix.NFTA_BYTEORDER_SREG]), DestRegister: number(v[unix.NFTA_BYTEORDER_DREG]),
		Op:  expr.ByteorderOp(number(v[unix.NFTA_BYTEORDER_OP])),
		Len: number(v[unix.NFTA_BYTEORDER_LEN]), Size: number(v[unix.NFTA_BYTEORDER_SIZE]),
	}
}

// parseRouteExpr decodes an rt expression, which the library cannot.
func (v *operands) parseRouteExpr() expr.Any {
	return &expr.Rt{Register: number(v[unix.NFTA_RT_DREG]), Key: expr.RtKey(number(v[unix.NFTA_RT_KEY]))}
}

// parseImmediateExpr decodes an immediate expression. It shares parseVerdict with map elements, whose verdicts the
// library does not decode.
func (v *operands) parseImmediateExpr() expr.Any {
	if register := number(v[unix.NFTA_IMMEDIATE_DREG]); register != unix.NFT_REG_VERDICT {
		return &expr.Immediate{Register: register, Data: []byte(v.nested(unix.NFTA_IMMEDIATE_DATA))}
	}
	return parseVerdict(v[unix.NFTA_IMMEDIATE_DATA])
}

func parseVerdict(b []byte) *expr.Verdict {
	v := expr.Verdict{Kind: expr.VerdictBreak}
	for _, d := range attributes(b) {
		for _, a := range attributes(d.data) {
			switch {
			case d.typ != unix.NFTA_DATA_VERDICT:
			case a.typ == unix.NFTA_VERDICT_CODE && len(a.data) == 4:
				v.Kind = expr.VerdictKind(int32(binary.BigEndian.Uint32(a.data)))
			case a.typ == unix.NFTA_VERDICT_CHAIN:
				v.Chain = text(a.data)
			}
		}
	}
	return &v
}
