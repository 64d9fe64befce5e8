// Package nfnetlink implements the parts of netfilter's netlink protocol that several packages need: attributes,
// requests, nftables rules, conntrack entries and the NFLOG client.
//
// Input: bytes from the kernel. Output: values that may alias those bytes.
//
// Invariants:
//   - Parsing a conntrack entry does not allocate, because a node can receive ten thousand per second.
//   - Parsing stops at the first truncated attribute.
//   - A rule keeps all its expressions, including those that no decoder knows.
//
// Out of scope: what a rule, an entry or a logged packet means for policy.
package nfnetlink

import (
	"encoding/binary"
	"iter"

	"golang.org/x/sys/unix"
)

// HeaderLen is the length of struct nfgenmsg, which precedes the attributes of every message: family, version and
// resource ID.
const HeaderLen = 4

// Attributes is a sequence of netlink attributes in wire format. Its accessors return the first attribute of a type,
// or the zero value if there is none.
type Attributes []byte

// Attribute is one netlink attribute.
type Attribute struct {
	Type  uint16 // without the flags NLA_F_NESTED and NLA_F_NET_BYTEORDER
	Value []byte
	Raw   []byte // the whole attribute, with its header and padding
}

// All yields the attributes in order.
func (a Attributes) All() iter.Seq[Attribute] {
	return func(yield func(Attribute) bool) {
		for rest := a; len(rest) >= unix.NLA_HDRLEN; {
			n := int(binary.NativeEndian.Uint16(rest))
			if n < unix.NLA_HDRLEN || n > len(rest) {
				return
			}
			end := min((n+unix.NLA_ALIGNTO-1)&^(unix.NLA_ALIGNTO-1), len(rest))
			typ := binary.NativeEndian.Uint16(rest[2:]) &^ (unix.NLA_F_NESTED | unix.NLA_F_NET_BYTEORDER)
			// The limited capacity keeps an append from overwriting the next attribute.
			if !yield(Attribute{typ, rest[unix.NLA_HDRLEN:n:n], rest[:end:end]}) {
				return
			}
			rest = rest[end:]
		}
	}
}

// Bytes returns the value of an attribute. It is nil only if the attribute is missing.
func (a Attributes) Bytes(typ uint16) []byte {
	for attr := range a.All() {
		if attr.Type == typ {
			return attr.Value
		}
	}
	return nil
}

// Has reports whether an attribute is present, even with an empty value.
func (a Attributes) Has(typ uint16) bool { return a.Bytes(typ) != nil }

// Nested returns the attributes inside an attribute.
func (a Attributes) Nested(typ uint16) Attributes { return a.Bytes(typ) }

// Text returns a string attribute up to its NUL terminator.
func (a Attributes) Text(typ uint16) string { return unix.ByteSliceToString(a.Bytes(typ)) }

// Uint64 returns an integer attribute of up to eight bytes. Unlike rtnetlink, netfilter uses big-endian byte order.
func (a Attributes) Uint64(typ uint16) uint64 { return decodeBigEndian(a.Bytes(typ)) }

// Uint32 returns a big-endian integer attribute of up to four bytes.
func (a Attributes) Uint32(typ uint16) uint32 { return uint32(a.Uint64(typ)) }

// DataValue returns the nftables constant (NFTA_DATA_VALUE) inside an attribute.
func (a Attributes) DataValue(typ uint16) []byte { return a.Nested(typ).Bytes(unix.NFTA_DATA_VALUE) }

// decodeBigEndian decodes an unsigned integer of up to eight bytes.
func decodeBigEndian(b []byte) (n uint64) {
	for _, digit := range b {
		n = n<<8 | uint64(digit)
	}
	return n
}
