package nft

import (
	"encoding/binary"
	"time"

	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/policy/ruleset"
)

// metaKeyTime is NFT_META_TIME_NS, the node's clock in nanoseconds since 1970, which google/nftables does not define.
const metaKeyTime expr.MetaKey = 30

func (w *ruleWriter) matchTimeBefore(e ruleset.TimeBefore) {
	at := binary.BigEndian.AppendUint64(nil, uint64(e.Second)*uint64(time.Second))
	w.add(
		&expr.Meta{Key: metaKeyTime, Register: firstRegister},
		&expr.Byteorder{SourceRegister: firstRegister, DestRegister: firstRegister, Op: expr.ByteorderHton, Len: 8, Size: 8},
		&expr.Cmp{Op: expr.CmpOpLt, Register: firstRegister, Data: at},
	)
}

// readTimeBefore decodes the expressions that matchTimeBefore encodes.
func (r *ruleReader) readTimeBefore() ruleset.Expr {
	cmp, ok := r.peek(2).(*expr.Cmp)
	if !ok || len(cmp.Data) != 8 {
		return r.fail()
	}
	r.skip(3)
	return ruleset.TimeBefore{Second: int64(binary.BigEndian.Uint64(cmp.Data) / uint64(time.Second))}
}
