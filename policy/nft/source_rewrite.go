package nft

import (
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// setSourceToServer copies the server's IP from the conntrack entry into the packet's source, and updates the checksum.
func (w *ruleWriter) setSourceToServer(e ruleset.SourceToServer) {
	write := loadExprByField[e.Field].(expr.Payload)
	write.OperationType, write.SourceRegister = expr.PayloadWrite, firstRegister
	write.CsumFlags = unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR
	if e.Field == ruleset.IPSource {
		write.CsumType, write.CsumOffset = expr.CsumTypeInet, ipv4ChecksumOffset
	}
	w.requireFamily(familyOfField(e.Field))
	w.add(loadField(e.Server(), firstRegister), &write)
}

// readSourceToServer decodes what setSourceToServer encodes. It returns false if the next expression is of another
// kind.
func (r *ruleReader) readSourceToServer() (ruleset.Expr, bool) {
	write, ok := r.peek(1).(*expr.Payload)
	if _, loadsConntrack := r.peek(0).(*expr.Ct); !loadsConntrack || !ok || write.OperationType != expr.PayloadWrite {
		return nil, false
	}
	r.skip(2)
	if write.Len == 4 {
		return ruleset.SourceToServer{Field: ruleset.IPSource}, true
	}
	return ruleset.SourceToServer{Field: ruleset.IP6Source}, true
}
