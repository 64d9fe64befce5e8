package nft

import (
	"fmt"
	"math"

	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/policy/ruleset"
)

// CanMark returns an error if the kernel does not support conntrack marks in nftables rules.
func CanMark() error {
	if err := try(&expr.Ct{Key: expr.CtKeyMARK, Register: firstRegister}); err != nil {
		return fmt.Errorf("conntrack marks are unavailable (kernel option CONFIG_NF_CONNTRACK_MARK): %w", err)
	}
	return nil
}

func (w *ruleWriter) connMark(e ruleset.ConnMark) {
	w.add(&expr.Ct{Key: expr.CtKeyMARK, Register: firstRegister})
	if e.Mask != math.MaxUint32 {
		w.add(mask(native32(e.Mask)))
	}
	w.add(compare(ruleset.Equal, native32(e.Value)))
}

func (w *ruleWriter) setConnMark(e ruleset.SetConnMark) {
	w.add(&expr.Immediate{Register: firstRegister, Data: []byte(native32(e.Value))}, &expr.Ct{Key: expr.CtKeyMARK, SourceRegister: true, Register: firstRegister})
}

// readConnMark decodes a comparison of the conntrack mark.
func (r *ruleReader) connMark() ruleset.Expr {
	e := ruleset.ConnMark{Mask: math.MaxUint32}
	r.take(1)
	if bits, ok := r.at(0).(*expr.Bitwise); ok && len(bits.Mask) == 4 {
		e.Mask = fromNative32(string(bits.Mask))
		r.take(1)
	}
	cmp, ok := r.at(0).(*expr.Cmp)
	if !ok || len(cmp.Data) != 4 {
		return r.fail()
	}
	r.take(1)
	e.Value = fromNative32(string(cmp.Data))
	return e
}
