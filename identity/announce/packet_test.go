package announce

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
)

func mustParseAddr(s string) netip.Addr { return netip.MustParseAddr(s) }

func sampleAnnouncement() identity.Announcement {
	return identity.Announcement{
		PodRef:    identity.PodRef{Pod: identity.PodKey{Namespace: "shop", Name: "api-0"}, UID: "u1"},
		Addresses: []netip.Addr{mustParseAddr("10.1.0.5"), mustParseAddr("fd00::5")}, Sequence: 0x0102030405060708,
	}
}

func mustEncode(t testing.TB, h identity.Announcement) []byte {
	b, err := encodeAnnouncement(h)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestAnnouncementEncodingRoundTripsAndRejectsMalformedInput(t *testing.T) {
	long := sampleAnnouncement()
	long.Pod.Name = strings.Repeat("x", maxStringLength)
	for _, h := range []identity.Announcement{sampleAnnouncement(), long, {Addresses: []netip.Addr{mustParseAddr("10.1.0.5")}}} {
		got, err := parseAnnouncement(mustEncode(t, h))
		if d := cmp.Diff(h, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); err != nil || d != "" {
			t.Errorf("%v (-encoded +parsed)\n%s", err, d)
		}
	}
	long.Pod.Name += "x"
	for _, h := range []identity.Announcement{long, {}, {Addresses: make([]netip.Addr, maxAddresses+1)}} {
		if b, err := encodeAnnouncement(h); err == nil {
			t.Errorf("%+v was encoded as %x, want an error", h, b)
		}
	}
	good := mustEncode(t, sampleAnnouncement())
	for name, change := range map[string]func([]byte) []byte{
		"truncated body":         func(b []byte) []byte { return b[:len(b)-1] },
		"truncated header":       func(b []byte) []byte { return b[:headerLength-1] },
		"trailing byte":          func(b []byte) []byte { return append(b, 0) },
		"another magic":          func(b []byte) []byte { b[0] = 'K'; return b },
		"another version":        func(b []byte) []byte { b[4] = 2; return b },
		"no address":             func(b []byte) []byte { b[5] = 0; return b },
		"too many addresses":     func(b []byte) []byte { b[5] = maxAddresses + 1; return b },
		"wrong name length":      func(b []byte) []byte { b[headerLength]++; return b },
		"IPv4 within IPv6":       func(b []byte) []byte { copy(b[len(b)-16:], netip.MustParseAddr("::ffff:10.0.0.1").AsSlice()); return b },
		"invalid address length": func(b []byte) []byte { return append(b[:len(b)-17], 3, 1, 2, 3) },
		"address count too low":  func(b []byte) []byte { b[5] = 1; return b },
	} {
		if got, err := parseAnnouncement(change(bytes.Clone(good))); err == nil {
			t.Errorf("%s: parsed as %+v, want an error", name, got)
		}
	}
}

// FuzzParse checks that any packet that parses is encoded back to the same bytes.
//
//kith:network
func FuzzParse(f *testing.F) {
	f.Add(mustEncode(f, sampleAnnouncement()))
	f.Add(mustEncode(f, identity.Announcement{Addresses: []netip.Addr{mustParseAddr("10.1.0.5")}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, err := parseAnnouncement(b); err == nil && !bytes.Equal(mustEncode(t, h), b) {
			t.Errorf("%x is written back as %x", b, mustEncode(t, h))
		}
	})
}
