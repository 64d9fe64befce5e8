package nft

import (
	"bytes"
	"encoding/binary"

	"github.com/kithnet/kith/policy/internal/nfnetlink"
)

// attribute is one netlink attribute. Its data aliases the message that it was parsed from.
type attribute struct {
	typ  uint16
	data []byte
}

// attributes parses a sequence of netlink attributes, omitting a truncated one.
func attributes(b []byte) []attribute {
	var out []attribute
	for a := range nfnetlink.Attributes(b) {
		out = append(out, attribute{a.Type, a.Value})
	}
	return out
}

// text returns a string attribute without its NUL terminator.
func text(b []byte) string {
	s, _, _ := bytes.Cut(b, []byte{0})
	return string(s)
}

func number(b []byte) uint32 {
	if len(b) != 4 {
		return 0
	}
	return binary.BigEndian.Uint32(b)
}
