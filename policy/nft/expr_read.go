package nft

import (
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// parseExprs parses the expression list of a dumped rule. An unknown expression becomes nil. Byte order conversions of
// a single byte are left out: the nft tool emits them, but they have no effect.
func parseExprs(all []nfnetlink.Expression) []expr.Any {
	var out []expr.Any
	for _, x := range all {
		e := parseExpr(x.Name, x.Attributes)
		if swap, ok := e.(*expr.Byteorder); !ok || swap.Len != 1 {
			out = append(out, e)
		}
	}
	return out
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
	case "socket":
		return unmarshalExpr(&expr.Socket{}, b)
	case "fib":
		return unmarshalExpr(&expr.Fib{}, b)
	case "limit":
		return unmarshalExpr(&expr.Limit{}, b)
	case "log":
		return unmarshalExpr(&expr.Log{}, b)
	case "counter":
		return &expr.Counter{} // counter values are not part of the desired state
	case "ct":
		return parseConntrackExpr(b)
	case "byteorder":
		return parseByteorderExpr(b)
	case "immediate":
		return parseImmediateExpr(b)
	case "rt":
		return parseRouteExpr(b)
	}
	return nil
}

func unmarshalExpr(e expr.Any, b []byte) expr.Any {
	if err := expr.Unmarshal(unix.NFPROTO_INET, b, e); err != nil {
		return nil
	}
	return e
}

// parseConntrackExpr decodes a ct expression. It replaces the decoder of google/nftables, which expects a four-byte
// direction, whereas the kernel sends one byte.
func parseConntrackExpr(a nfnetlink.Attributes) expr.Any {
	e := expr.Ct{Key: expr.CtKey(a.Uint32(unix.NFTA_CT_KEY)), Register: a.Uint32(unix.NFTA_CT_DREG)}
	if a.Has(unix.NFTA_CT_SREG) {
		e.SourceRegister, e.Register = true, a.Uint32(unix.NFTA_CT_SREG)
	}
	e.Direction = a.Uint32(unix.NFTA_CT_DIRECTION)
	return &e
}

// parseByteorderExpr decodes a byteorder expression, for which google/nftables has no decoder.
func parseByteorderExpr(a nfnetlink.Attributes) expr.Any {
	return &expr.Byteorder{
		SourceRegister: a.Uint32(unix.NFTA_BYTEORDER_SREG), DestRegister: a.Uint32(unix.NFTA_BYTEORDER_DREG),
		Op:  expr.ByteorderOp(a.Uint32(unix.NFTA_BYTEORDER_OP)),
		Len: a.Uint32(unix.NFTA_BYTEORDER_LEN), Size: a.Uint32(unix.NFTA_BYTEORDER_SIZE),
	}
}

// parseRouteExpr decodes an rt expression, for which google/nftables has no decoder.
func parseRouteExpr(a nfnetlink.Attributes) expr.Any {
	return &expr.Rt{Register: a.Uint32(unix.NFTA_RT_DREG), Key: expr.RtKey(a.Uint32(unix.NFTA_RT_KEY))}
}

// parseImmediateExpr decodes an immediate expression, which holds either data or a verdict. Verdicts are decoded by
// parseVerdict, which map elements need anyway because google/nftables does not decode their verdicts.
func parseImmediateExpr(a nfnetlink.Attributes) expr.Any {
	if register := a.Uint32(unix.NFTA_IMMEDIATE_DREG); register != unix.NFT_REG_VERDICT {
		return &expr.Immediate{Register: register, Data: a.DataValue(unix.NFTA_IMMEDIATE_DATA)}
	}
	return parseVerdict(a.Nested(unix.NFTA_IMMEDIATE_DATA))
}

// parseVerdict decodes the verdict in an nftables data attribute. If the data holds no verdict, it returns
// VerdictBreak, which Kith never writes, so the rule or element is treated as foreign.
func parseVerdict(data nfnetlink.Attributes) *expr.Verdict {
	v := data.Nested(unix.NFTA_DATA_VERDICT)
	if !v.Has(unix.NFTA_VERDICT_CODE) {
		return &expr.Verdict{Kind: expr.VerdictBreak}
	}
	return &expr.Verdict{Kind: expr.VerdictKind(int32(v.Uint32(unix.NFTA_VERDICT_CODE))), Chain: v.Text(unix.NFTA_VERDICT_CHAIN)}
}
