package probe

import (
	"bytes"
	"testing"
)

func TestPacketRoundTripsAndRejectsMalformed(t *testing.T) {
	p := packet{kind: kindResponse, number: 0x0102030405060708}
	for _, length := range []int{-12, 0, headerLength, 1000} {
		b := p.encode(length)
		if len(b) != max(length, headerLength) {
			t.Errorf("length %d: %d bytes", length, len(b))
		}
		if got, err := parse(b); err != nil || got != p {
			t.Errorf("length %d: %+v, %v", length, got, err)
		}
	}
	good := p.encode(0)
	for name, change := range map[string]func([]byte) []byte{
		"truncated":                 func(b []byte) []byte { return b[:headerLength-1] },
		"another magic":             func(b []byte) []byte { b[0] = 'K'; return b },
		"another version":           func(b []byte) []byte { b[4] = 2; return b },
		"another kind":              func(b []byte) []byte { b[5] = 8; return b },
		"reserved byte is not zero": func(b []byte) []byte { b[7] = 1; return b },
	} {
		if got, err := parse(change(bytes.Clone(good))); err == nil {
			t.Errorf("%s: got %+v, want a parse error", name, got)
		}
	}
}

// FuzzParse checks that any packet that parses encodes to the same header.
//
//kith:network
func FuzzParse(f *testing.F) {
	f.Add(packet{kind: kindRequest, number: 1}.encode(0))
	f.Add(packet{kind: kindResponse, number: 1 << 63}.encode(100))
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := parse(b); err == nil && !bytes.Equal(p.encode(0), b[:headerLength]) {
			t.Errorf("%x re-encodes as %x, want the same header", b, p.encode(0))
		}
	})
}
