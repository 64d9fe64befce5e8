package nft

import (
	"encoding/binary"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/ruleset"
)

// google/nftables v0.3.0 cannot encode four things that Kith needs. For each, Kith has it encode a placeholder of the
// same size, and patches the message before sending it. The package documentation lists the upstream fixes.
//   - "ct original ip saddr": the library omits the direction of the family-specific address keys, which the kernel
//     requires, and encodes the direction of other keys in four bytes instead of one. The placeholder is another key,
//     with the real key in an unused byte of the direction.
//   - "ip6 saddr set": the library omits the flag that updates the transport checksum, unless the IP header has a
//     checksum too. The placeholder is a header checksum at offset 0.
//   - The byte order of a map's data, without which the nft tool prints the values reversed. The placeholder is the
//     byte order of the keys, which is irrelevant for addresses.
//   - The "typeof" of a set with raw payload keys, without which the nft tool cannot load its own output. The
//     placeholder is a comment.

// placeholderKey is a conntrack key that no rule uses, and whose direction the library encodes.
const placeholderKey = expr.CtKeySRC

func withPlaceholders(exprs []expr.Any) []expr.Any {
	out := make([]expr.Any, len(exprs))
	for i, e := range exprs {
		out[i] = e
		if ct, ok := e.(*expr.Ct); ok && ct.Key >= ctSourceIP && ct.Key <= ctDestinationIP6 {
			placeholder := *ct
			placeholder.Key, placeholder.Direction = placeholderKey, uint32(ct.Key)<<8|ct.Direction
			out[i] = &placeholder
		}
		if write, ok := e.(*expr.Payload); ok && write.CsumFlags != 0 && write.CsumType == expr.CsumTypeNone {
			placeholder := *write
			placeholder.CsumType = expr.CsumTypeInet
			out[i] = &placeholder
		}
	}
	return out
}

// patchMessage replaces the placeholders in a message that the library encoded.
func patchMessage(m netlink.Message) {
	switch m.Header.Type {
	case unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWRULE:
		patchRuleMessage(m.Data[nfnetlink.HeaderLen:])
	case unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWSET:
		patchSetMessage(m.Data[nfnetlink.HeaderLen:])
	}
}

// patchSetMessage replaces the placeholders in a set's user data, in place.
func patchSetMessage(a nfnetlink.Attributes) {
	data := a.Bytes(unix.NFTA_SET_USERDATA)
	if at := len(data) - typeofUserDataLen; a.Uint32(unix.NFTA_SET_KEY_TYPE) == nftTypeInteger && at >= 0 {
		copy(data[at:], typeofUserData(a.Uint32(unix.NFTA_SET_KEY_LEN)))
	}
	mapsToClassID := decodeType(a.Uint32(unix.NFTA_SET_DATA_TYPE)) == ruleset.TypeClassID
	if mapsToClassID && len(data) > 0 && data[0] == byte(userdata.NFTNL_UDATA_SET_KEYBYTEORDER) {
		data[0] = byte(userdata.NFTNL_UDATA_SET_DATABYTEORDER)
	}
}

// patchRuleMessage patches the ct and payload expressions of a rule, in place.
func patchRuleMessage(a nfnetlink.Attributes) {
	for _, e := range nfnetlink.ParseRule(a).Expressions {
		if e.Name == "ct" {
			patchConntrackExpr(e.Attributes)
		}
		if e.Name == "payload" && e.Attributes.Uint32(unix.NFTA_PAYLOAD_CSUM_OFFSET) == 0 {
			clear(e.Attributes.Bytes(unix.NFTA_PAYLOAD_CSUM_TYPE))
		}
	}
}

// patchConntrackExpr edits an encoded ct expression in place: it replaces a placeholder key with the real key, and
// shortens the direction from four bytes to one. Only expressions with a direction are changed. They are recognized by
// their length: three attributes (key, register, direction) of eight bytes each.
func patchConntrackExpr(b []byte) {
	const key, direction, length = 4, 16, 24
	if len(b) != length {
		return
	}
	if expr.CtKey(binary.BigEndian.Uint32(b[key:])) == placeholderKey {
		binary.BigEndian.PutUint32(b[key:], uint32(b[length-2]))
		b[length-2] = 0
	}
	binary.NativeEndian.PutUint16(b[direction:], unix.SizeofNlAttr+1)
	b[direction+4], b[length-1] = b[length-1], 0
}
