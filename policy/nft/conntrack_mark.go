package nft

import (
	"fmt"
	"math"

	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/policy/ruleset"
)

// CheckConntrackMarks returns an error if the kernel does not support conntrack marks in nftables rules.
func CheckConntrackMarks() error {
	if err := probeExpr(&expr.Ct{Key: expr.CtKeyMARK, Register: firstRegister}); err != nil {
		return fmt.Errorf("conntrack marks are unavailable (kernel option CONFIG_NF_CONNTRACK_MARK): %w", err)
	}
	return nil
}

func (w *ruleWriter) matchConnMark(e ruleset.ConnMark) {
	w.add(&expr.Ct{Key: expr.CtKeyMARK, Register: firstRegister})
	if e.Mask != math.MaxUint32 {
		w.add(maskExpr(nativeEndian32(e.Mask)))
	}
	w.add(compareExpr(ruleset.Equal, nativeEndian32(e.Value)))
}

func (w *ruleWriter) setConnMark(e ruleset.SetConnMark) {
	w.add(&expr.Immediate{Register: firstRegister, Data: []byte(nativeEndian32(e.Value))}, &expr.Ct{Key: expr.CtKeyMARK, SourceRegister: true, Register: firstRegister})
}

// readConnMark decodes a comparison of the conntrack mark.
func (r *ruleReader) readConnMark() ruleset.Expr {
	e := ruleset.ConnMark{Mask: math.MaxUint32}
	r.skip(1)
	if bits, ok := r.peek(0).(*expr.Bitwise); ok && len(bits.Mask) == 4 {
		e.Mask = parseNativeEndian32(string(bits.Mask))
		r.skip(1)
	}
	cmp, ok := r.peek(0).(*expr.Cmp)
	if !ok || len(cmp.Data) != 4 {
		return r.fail()
	}
	r.skip(1)
	e.Value = parseNativeEndian32(string(cmp.Data))
	return e
}
