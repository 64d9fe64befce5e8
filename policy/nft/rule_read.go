package nft

import (
	"encoding/binary"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// foreignRuleComment is the comment given to a decoded rule that package ruleset cannot express. No compiled rule has
// this comment, so the next diff replaces such a rule.
const foreignRuleComment = "not ours"

// decodeRule converts kernel expressions to a rule. To verify the result, it encodes the rule again and compares that
// with the input, so the decoding methods need not validate every operand. On a mismatch it returns an empty rule with
// foreignRuleComment.
func decodeRule(in []expr.Any, comment string, specs map[string]ruleset.SetSpec) ruleset.Rule {
	r := ruleReader{remaining: in}
	rule := ruleset.Rule{Exprs: r.readAllExprs(), Comment: comment}
	again, err := encodeExprs(rule, specs)
	if r.failed || err != nil || !reflect.DeepEqual(again, in) {
		return ruleset.Rule{Comment: foreignRuleComment}
	}
	return rule
}

// ruleReader decodes kernel expressions into those of package ruleset, from left to right.
type ruleReader struct {
	remaining []expr.Any
	failed    bool
}

func (r *ruleReader) readAllExprs() []ruleset.Expr {
	var out []ruleset.Expr
	for len(r.remaining) > 0 && !r.failed {
		if r.skipFamilyCheck() {
			continue
		}
		out = append(out, r.readExpr())
	}
	return out
}

// peek returns the i-th remaining expression, or nil.
func (r *ruleReader) peek(i int) expr.Any {
	if i < len(r.remaining) {
		return r.remaining[i]
	}
	return nil
}

// skip consumes n expressions.
func (r *ruleReader) skip(n int) { r.remaining = r.remaining[min(n, len(r.remaining)):] }

// skipFamilyCheck consumes a family or link type check that ruleWriter adds before some fields, and reports whether
// there was one.
func (r *ruleReader) skipFamilyCheck() bool {
	switch e := r.peek(0).(type) {
	case *expr.Meta:
		if e.Key != expr.MetaKeyNFPROTO && e.Key != expr.MetaKeyIIFTYPE {
			return false
		}
	case *expr.Payload:
		if e.Base != expr.PayloadBaseLLHeader || e.Offset != 12 {
			return false
		}
	default:
		return false
	}
	r.skip(2)
	return true
}

func (r *ruleReader) readExpr() ruleset.Expr {
	switch e := r.peek(0).(type) {
	case *expr.Verdict:
		r.skip(1)
		return decodeVerdict(e)
	case *expr.Counter:
		r.skip(1)
		return ruleset.Counter{}
	case *expr.Limit:
		return r.readLimit(e)
	case *expr.Socket:
		r.skip(2)
		return ruleset.HasSocket{}
	case *expr.Fib:
		r.skip(len(unroutableExprs()))
		return ruleset.Unroutable{}
	case *expr.Reject:
		r.skip(1)
		return ruleset.Reset{}
	case *expr.Masq:
		r.skip(1)
		return ruleset.Masquerade{}
	case *expr.Immediate:
		return r.readImmediate(e)
	case *expr.Meta:
		switch e.Key {
		case expr.MetaKeyMARK:
			return r.readPacketMark()
		case expr.MetaKeyIIF:
			r.skip(2)
			return ruleset.NotFromLoopback{}
		case expr.MetaKeyOIFTYPE:
			r.skip(2)
			return ruleset.ToEthernet{}
		case expr.MetaKeyIIFGROUP:
			return r.readInterfaceGroup(ruleset.InInterface)
		case expr.MetaKeyOIFGROUP:
			return r.readInterfaceGroup(ruleset.OutInterface)
		case metaKeyTime:
			return r.readTimeBefore()
		}
	case *expr.Ct:
		switch e.Key {
		case expr.CtKeySTATE:
			return r.readConnState()
		case expr.CtKeySTATUS:
			return r.readConnStatus()
		case expr.CtKeyMARK:
			return r.readConnMark()
		case expr.CtKeyLABELS:
			return r.readConnLabel()
		}
	}
	if e, ok := r.readPathMTUExpr(); ok {
		return e
	}
	if e, ok := r.readSourceToServer(); ok {
		return e
	}
	if e, ok := r.readHeaderMatch(); ok {
		return e
	}
	if cmp, ok := r.peek(1).(*expr.Cmp); ok {
		return r.readComparison(cmp)
	}
	return r.readKeyedExpr()
}

// readLimit decodes a rate limit, and the log expression that may follow it.
func (r *ruleReader) readLimit(e *expr.Limit) ruleset.Expr {
	log, reports := r.peek(1).(*expr.Log)
	if !reports {
		r.skip(1)
		return ruleset.OverRate{PerSecond: uint32(e.Rate), Burst: e.Burst}
	}
	r.skip(2)
	report := ruleset.Log{Prefix: string(log.Data), PerSecond: uint32(e.Rate), Burst: e.Burst}
	if log.Group != ruleset.LogGroup {
		report.Group = log.Group
	}
	return report
}

// readImmediate decodes a constant and the expression that uses it.
func (r *ruleReader) readImmediate(e *expr.Immediate) ruleset.Expr {
	to, isAddress := netip.AddrFromSlice(e.Data)
	first, _ := r.peek(1).(*expr.Immediate)
	if last, _ := r.peek(2).(*expr.Immediate); first != nil && last != nil && len(first.Data) == 2 && len(last.Data) == 2 {
		r.skip(4)
		return ruleset.SourceNAT{To: to, FirstPort: binary.BigEndian.Uint16(first.Data), LastPort: binary.BigEndian.Uint16(last.Data)}
	}
	translation, nat := r.peek(1).(*expr.NAT)
	_, marks := r.peek(1).(*expr.Ct)
	r.skip(2)
	if marks && len(e.Data) == 4 {
		return ruleset.SetConnMark{Value: parseNativeEndian32(string(e.Data))}
	}
	if marks {
		return ruleset.AddConnLabel{Bit: labelFromBitmap(e.Data)}
	}
	if nat && isAddress {
		return ruleset.SourceNAT{To: to, RandomPort: translation.FullyRandom}
	}
	if string(e.Data) == nativeEndian32(ruleset.UnknownIdentity) {
		return ruleset.SetPriorityUnknown{}
	}
	return ruleset.ClearPriority{}
}

func (r *ruleReader) readComparison(cmp *expr.Cmp) ruleset.Expr {
	if ct, ok := r.peek(0).(*expr.Ct); ok && ct.Key == expr.CtKeyDIRECTION {
		r.skip(2)
		return ruleset.Direction{Of: ruleset.CTDirection(firstComparedByte(cmp))}
	}
	switch f, _ := fieldLoadedBy(r.peek(0)); f {
	case ruleset.InInterface, ruleset.OutInterface:
		r.skip(2)
		return ruleset.Interface{Field: f, Op: ruleset.Op(cmp.Op), Name: decodeInterfaceName(cmp.Data)}
	case ruleset.L4Proto:
		return r.readProtocolMatch(firstComparedByte(cmp))
	case ruleset.Priority:
		r.skip(2)
		return ruleset.PriorityIsZero{}
	}
	return r.fail()
}

// readProtocolMatch decodes a protocol match, and the TCP flags, MSS clamp or ICMP type that may follow it.
func (r *ruleReader) readProtocolMatch(number byte) ruleset.Expr {
	load, ok := r.peek(2).(*expr.Payload)
	code, compared := r.peek(3).(*expr.Cmp)
	switch {
	case ok && load.Offset == tcpFlagsOffset && r.isMSSClamp():
		r.skip(8)
		return ruleset.ClampMSS{}
	case ok && load.Offset == tcpFlagsOffset:
		bits, _ := r.peek(3).(*expr.Bitwise)
		flags := firstComparedByte(r.peek(4))
		r.skip(5)
		if bits != nil && string(bits.Mask) == tcpFlagRST {
			return ruleset.ResetFlag{}
		}
		if bits != nil && string(bits.Mask) == tcpFlagsSYN {
			return ruleset.SYNFlag{}
		}
		if flags == tcpFlagsSYNACK[0] {
			return ruleset.SYNACK{}
		}
		return ruleset.NotSYN{}
	case ok && compared && number == unix.IPPROTO_ICMP && string(code.Data) == icmpFragmentationNeeded:
		r.skip(4)
		return ruleset.FragmentationNeeded{}
	case ok && load.Len == 1:
		e := ruleset.ICMPType{Protocol: number, Type: firstComparedByte(r.peek(3))}
		r.skip(4)
		return e
	}
	r.skip(2)
	return ruleset.Protocol{Number: number}
}

func (r *ruleReader) isMSSClamp() bool {
	_, ok := r.peek(5).(*expr.Rt)
	return ok
}

// readConnStatus decodes a test of a conntrack status bit.
func (r *ruleReader) readConnStatus() ruleset.Expr {
	bit, ok := r.peek(1).(*expr.Bitwise)
	cmp, compared := r.peek(2).(*expr.Cmp)
	r.skip(3)
	if ok && string(bit.Mask) == nativeEndian32(ctStatusConfirmed) {
		return ruleset.Unconfirmed{}
	}
	if compared && cmp.Op == expr.CmpOpEq {
		return ruleset.NoDNAT{}
	}
	return ruleset.HasDNAT{}
}

func (r *ruleReader) readConnState() ruleset.Expr {
	mask, ok := r.peek(1).(*expr.Bitwise)
	if !ok || len(mask.Mask) != 4 {
		return r.fail()
	}
	r.skip(3)
	return ruleset.State{States: ruleset.CTState(parseNativeEndian32(string(mask.Mask)))}
}

// readKeyedExpr decodes a sequence of field loads, together with the set lookup, set update or NAT expression that uses
// the loaded fields.
func (r *ruleReader) readKeyedExpr() ruleset.Expr {
	fields := r.readFields()
	in, ok := r.peek(0).(*expr.Lookup)
	update, updates := r.peek(0).(*expr.Dynset)
	translation, nat := r.peek(0).(*expr.NAT)
	r.skip(1)
	switch {
	case nat && len(fields) == 1 && translation.Type == expr.NATTypeDestNAT:
		return ruleset.KeepDestination{Field: fields[0]}
	case nat && len(fields) == 1:
		return ruleset.KeepSource{Field: fields[0]}
	case updates && len(fields) > 0:
		return ruleset.Update{Fields: fields, Set: update.SetName, Seconds: uint32(update.Timeout / time.Second)}
	case !ok || len(fields) == 0:
		return r.fail()
	case !in.IsDestRegSet && in.Invert:
		return ruleset.Lookup{Fields: fields, Op: ruleset.NotEqual, Set: in.SetName}
	case !in.IsDestRegSet:
		return ruleset.Lookup{Fields: fields, Set: in.SetName}
	case in.DestRegister == unix.NFT_REG_VERDICT:
		return ruleset.VerdictMap{Fields: fields, Map: in.SetName}
	}
	r.skip(1)
	return ruleset.SetPriorityFromMap{Field: fields[0], Map: in.SetName}
}

func (r *ruleReader) readFields() []ruleset.Field {
	var out []ruleset.Field
	for f, ok := fieldLoadedBy(r.peek(0)); ok; f, ok = fieldLoadedBy(r.peek(0)) {
		out = append(out, f)
		r.skip(1)
		if _, swapped := r.peek(0).(*expr.Byteorder); swapped {
			r.skip(1)
		}
	}
	return out
}

// fieldLoadedBy returns the field that an expression loads, into any register.
func fieldLoadedBy(e expr.Any) (ruleset.Field, bool) {
	var load any
	switch e := e.(type) {
	case *expr.Meta:
		load = expr.Meta{Key: e.Key, SourceRegister: e.SourceRegister}
	case *expr.Ct:
		load = expr.Ct{Key: e.Key, SourceRegister: e.SourceRegister, Direction: e.Direction}
	case *expr.Payload:
		p := *e
		p.DestRegister = 0
		load = p
	}
	f := slices.Index(loadExprByField[:], load)
	return ruleset.Field(f), f >= 0
}

func (r *ruleReader) fail() ruleset.Expr {
	r.failed = true
	return ruleset.Verdict{}
}

// decodeVerdict converts a kernel verdict. It returns the zero Verdict for one that package ruleset cannot express.
func decodeVerdict(v *expr.Verdict) ruleset.Verdict {
	for kind := ruleset.Accept; int(kind) < len(kernelVerdictKinds); kind++ {
		if kernelVerdictKinds[kind] == v.Kind {
			return ruleset.Verdict{Kind: kind, Chain: v.Chain}
		}
	}
	return ruleset.Verdict{}
}

func decodeInterfaceName(compared []byte) string {
	if len(compared) < unix.IFNAMSIZ {
		return string(compared) + "*"
	}
	return strings.TrimRight(string(compared), "\x00")
}

// firstComparedByte returns the first byte of a comparison's operand, or 0 if e is not a comparison.
func firstComparedByte(e expr.Any) byte {
	if cmp, ok := e.(*expr.Cmp); ok && len(cmp.Data) > 0 {
		return cmp.Data[0]
	}
	return 0
}

// parseComment returns the comment in a rule's user data, which is a sequence of type-length-value entries. It does not
// use the parser in package userdata, which panics on truncated data.
func parseComment(data []byte) string {
	for len(data) >= 2 {
		typ, n := userdata.Type(data[0]), int(data[1])
		data = data[2:]
		if n > len(data) {
			return foreignRuleComment
		}
		if typ == userdata.TypeComment {
			return unix.ByteSliceToString(data[:n])
		}
		data = data[n:]
	}
	return ""
}
