// Package nfnetlink has the parts of netfilter's netlink protocol that several edges share: attributes, conntrack
// entries and the NFLOG client.
//
// Input: bytes from the kernel. Output: values that may refer to those bytes.
//
// Invariants: parsing a conntrack entry does not allocate, because a node can receive ten thousand per second. Parsing
// stops at the first truncated attribute.
//
// Out of scope: what an entry or a logged packet means for policy.
package nfnetlink

import (
	"encoding/binary"
	"iter"

	"golang.org/x/sys/unix"
)

// HeaderLen is the length of struct nfgenmsg, which precedes the attributes of every message.
const HeaderLen = 4

// Attribute is one netlink attribute.
type Attribute struct {
	Type  uint16 // without flags
	Value []byte
	Raw   []byte // with header and padding
}

// Attributes yields the attributes in b.
func Attributes(b []byte) iter.Seq[Attribute] {
	return func(yield func(Attribute) bool) {
		for rest := b; len(rest) >= unix.NLA_HDRLEN; {
			n := int(binary.NativeEndian.Uint16(rest))
			if n < unix.NLA_HDRLEN || n > len(rest) {
				return
			}
			end := min((n+unix.NLA_ALIGNTO-1)&^(unix.NLA_ALIGNTO-1), len(rest))
			typ := binary.NativeEndian.Uint16(rest[2:]) &^ (unix.NLA_F_NESTED | unix.NLA_F_NET_BYTEORDER)
			if !yield(Attribute{typ, rest[unix.NLA_HDRLEN:n], rest[:end]}) {
				return
			}
			rest = rest[end:]
		}
	}
}

// find returns the value of the first attribute of a type, or nil.
func find(b []byte, typ uint16) []byte {
	for a := range Attributes(b) {
		if a.Type == typ {
			return a.Value
		}
	}
	return nil
}

// number decodes a big-endian integer of up to eight bytes.
func number(b []byte) (n uint64) {
	for _, digit := range b {
		n = n<<8 | uint64(digit)
	}
	return n
}
