package nft

import (
	"context"
	"fmt"
	"math"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// CanMark returns why this kernel's rules cannot use conntrack marks, or nil.
func CanMark() error {
	if err := try(&expr.Ct{Key: expr.CtKeyMARK, Register: firstRegister}); err != nil {
		return fmt.Errorf("conntrack marks are unavailable (kernel option CONFIG_NF_CONNTRACK_MARK): %w", err)
	}
	return nil
}

// Drain returns when every packet that was in a netfilter hook at the time of the call has left it: it waits for an RCU grace period.
func Drain() error {
	const membarrierGlobal = 1 // MEMBARRIER_CMD_GLOBAL
	if _, _, errno := unix.Syscall(unix.SYS_MEMBARRIER, membarrierGlobal, 0, 0); errno == 0 {
		return nil
	}
	// Kernels with nohz_full refuse that call. A rolled-back transaction also waits, but blocks other users of nftables meanwhile.
	if err := try(&expr.Counter{}); err != nil {
		return fmt.Errorf("wait for packets in netfilter hooks: %w", err)
	}
	return nil
}

// suspendFirst suspends the fast path in the first batch of a large transaction. If the agent died with only the suspension left to
// write, its successor would find the table up to date, and keep the stamps of the previous rules.
func (w *writer) suspendFirst(ctx context.Context, tx ruleset.Transaction) error {
	for _, c := range tx.SetRules {
		if c.Name == ruleset.ChainFastPath && len(c.Rules) == 0 {
			return w.rules(ctx, c)
		}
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

// connMark reads a comparison of the conntrack mark.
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
