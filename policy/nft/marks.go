package nft

import (
	"encoding/binary"
	"fmt"

	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/policy/ruleset"
)

// connLabelBitmapBits is the size of the kernel's bitmap of conntrack labels (NF_CT_LABELS_MAX_SIZE).
const connLabelBitmapBits = 128

// CheckConntrackLabels returns an error if the kernel does not support conntrack labels in nftables rules.
func CheckConntrackLabels() error {
	if err := probeExpr(&expr.Ct{Key: expr.CtKeyLABELS, Register: firstRegister}); err != nil {
		return fmt.Errorf("conntrack labels are unavailable (kernel option CONFIG_NF_CONNTRACK_LABELS): %w", err)
	}
	return nil
}

// labelBitmap returns the conntrack label bitmap with one bit set, as an array of 64-bit words in native byte order.
func labelBitmap(bit uint8) string {
	var bitmap [connLabelBitmapBits / 8]byte
	binary.NativeEndian.PutUint64(bitmap[bit%connLabelBitmapBits/64*8:], 1<<(bit%64))
	return string(bitmap[:])
}

// labelFromBitmap returns the number of the bit that is set in a conntrack label bitmap. If not exactly one bit is set,
// it returns 0. That does not encode back to the same bitmap, so decodeRule then treats the rule as written by another
// process.
func labelFromBitmap(bitmap []byte) uint8 {
	for bit := range uint8(connLabelBitmapBits) {
		if labelBitmap(bit) == string(bitmap) {
			return bit
		}
	}
	return 0
}

// addMarkExpr encodes an expression that matches or sets a packet mark or a conntrack label.
func (w *ruleWriter) addMarkExpr(e ruleset.Expr) {
	mark := &expr.Meta{Key: expr.MetaKeyMARK, Register: firstRegister}
	switch e := e.(type) {
	case ruleset.Arrived:
		w.addMarkExpr(ruleset.Mark{Mask: ruleset.ArrivedBit, Value: ruleset.ArrivedBit})
	case ruleset.SetArrived:
		w.addMarkExpr(ruleset.SetMark{Mask: ruleset.ArrivedBit, Value: ruleset.ArrivedBit})
	case ruleset.Mark:
		w.add(mark, maskExpr(nativeEndian32(e.Mask)), compareExpr(ruleset.Equal, nativeEndian32(e.Value)))
	case ruleset.SetMark:
		replace := maskExpr(nativeEndian32(^e.Mask))
		replace.Xor = []byte(nativeEndian32(e.Value))
		w.add(mark, replace, &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: firstRegister})
	case ruleset.ConnLabel:
		w.add(&expr.Ct{Key: expr.CtKeyLABELS, Register: firstRegister}, maskExpr(labelBitmap(e.Bit)), compareExpr(ruleset.NotEqual, string(make([]byte, connLabelBitmapBits/8))))
	case ruleset.AddConnLabel:
		w.add(&expr.Immediate{Register: firstRegister, Data: []byte(labelBitmap(e.Bit))}, &expr.Ct{Key: expr.CtKeyLABELS, SourceRegister: true, Register: firstRegister})
	}
}

// readPacketMark decodes a comparison or a change of the packet mark.
func (r *ruleReader) readPacketMark() ruleset.Expr {
	bits, ok := r.peek(1).(*expr.Bitwise)
	if !ok || len(bits.Mask) != 4 || len(bits.Xor) != 4 {
		return r.fail()
	}
	cmp, compares := r.peek(2).(*expr.Cmp)
	r.skip(3)
	if !compares {
		e := ruleset.SetMark{Mask: ^parseNativeEndian32(string(bits.Mask)), Value: parseNativeEndian32(string(bits.Xor))}
		if e.Mask == ruleset.ArrivedBit && e.Value == ruleset.ArrivedBit {
			return ruleset.SetArrived{}
		}
		return e
	}
	if len(cmp.Data) != 4 {
		return r.fail()
	}
	e := ruleset.Mark{Mask: parseNativeEndian32(string(bits.Mask)), Value: parseNativeEndian32(string(cmp.Data))}
	if e.Mask == ruleset.ArrivedBit && e.Value == ruleset.ArrivedBit {
		return ruleset.Arrived{}
	}
	return e
}

// readConnLabel decodes a test of a conntrack label.
func (r *ruleReader) readConnLabel() ruleset.Expr {
	bits, ok := r.peek(1).(*expr.Bitwise)
	if !ok {
		return r.fail()
	}
	r.skip(3)
	return ruleset.ConnLabel{Bit: labelFromBitmap(bits.Mask)}
}
