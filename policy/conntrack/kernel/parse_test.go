package kernel

import (
	"encoding/binary"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/conntrack"
)

// netlinkAttr encodes a padded netlink attribute whose value is the concatenation of parts.
func netlinkAttr(typ uint16, parts ...[]byte) []byte {
	var value []byte
	for _, p := range parts {
		value = append(value, p...)
	}
	out := binary.NativeEndian.AppendUint16(nil, uint16(4+len(value)))
	out = append(binary.NativeEndian.AppendUint16(out, typ), value...)
	for len(out)%4 != 0 {
		out = append(out, 0)
	}
	return out
}

func tupleAttrs(source, destination string) []byte {
	from, to := netip.MustParseAddr(source), netip.MustParseAddr(destination)
	first := uint16(1)
	if from.Is6() {
		first = 3
	}
	const nested = 1 << 15
	return append(netlinkAttr(nested|1, netlinkAttr(first, from.AsSlice()), netlinkAttr(first+1, to.AsSlice())),
		netlinkAttr(nested|2, netlinkAttr(1, []byte{6}), netlinkAttr(2, []byte{1, 2}), netlinkAttr(3, []byte{0, 80}))...)
}

// sampleMessage returns a ctnetlink message for an established TCP connection that was DNATed to 10.0.0.9.
func sampleMessage() []byte {
	const nested = 1 << 15
	out := []byte{2, 0, 0, 0}
	for _, a := range [][]byte{
		netlinkAttr(nested|1, tupleAttrs("10.0.0.5", "10.96.0.1")), netlinkAttr(nested|2, tupleAttrs("10.0.0.9", "10.0.0.5")),
		netlinkAttr(3, []byte{0, 0, 1, 0x8e}), netlinkAttr(nested|4, netlinkAttr(nested|1, netlinkAttr(1, []byte{3}), netlinkAttr(2, []byte{7}))),
		netlinkAttr(7, []byte{0, 0, 0, 90}), netlinkAttr(8, []byte{0, 0, 0, 0}), netlinkAttr(18, []byte{0, 5}), netlinkAttr(12, []byte{1, 2, 3, 4}),
	} {
		out = append(out, a...)
	}
	return out
}

func TestParseDecodesConntrackEntry(t *testing.T) {
	got, name, ok := parse(sampleMessage())
	want := conntrack.Connection{
		ClientIP: netip.MustParseAddr("10.0.0.5"), ServerIP: netip.MustParseAddr("10.0.0.9"),
		Class: conntrack.TimeoutClass{Protocol: 6, State: 3, SeenReply: true}, SeenReply: true, Timeout: 90 * time.Second,
		RedirectedFrom: netip.MustParseAddrPort("10.96.0.1:80"), TranslatedSource: netip.MustParseAddr("10.0.0.5"),
		Client: netip.MustParseAddrPort("10.0.0.5:258"), Dialed: netip.MustParseAddrPort("10.96.0.1:80"),
		Server: netip.MustParseAddrPort("10.0.0.9:258"), TranslatedClient: netip.MustParseAddrPort("10.0.0.5:80"),
	}
	if !ok || got != want {
		t.Errorf("got %+v, %t, want %+v", got, ok, want)
	}
	attrs := append(append(netlinkAttr(1<<15|1, tupleAttrs("10.0.0.5", "10.96.0.1")), netlinkAttr(18, []byte{0, 5})...), netlinkAttr(12, []byte{1, 2, 3, 4})...)
	if got, want := name(), (conntrack.EntryKey{Family: 2, Attributes: string(attrs)}); got != want {
		t.Errorf("name %q, want %q", got, want)
	}
	six := append([]byte{10, 0, 0, 0}, append(netlinkAttr(1, tupleAttrs("fd00::5", "fd00::6")), netlinkAttr(2, tupleAttrs("fd00::6", "fd00::5"))...)...)
	if got, _, ok := parse(six); !ok || got.ClientIP != netip.MustParseAddr("fd00::5") || got.ServerIP != netip.MustParseAddr("fd00::6") {
		t.Errorf("IPv6: got %+v, %t, want fd00::5 to fd00::6", got, ok)
	}
}

// FuzzParse checks that parse never panics, that an accepted entry has both IPs, and that its key is no longer than the
// message.
func FuzzParse(f *testing.F) {
	f.Add(sampleMessage())
	f.Add([]byte{2, 0, 0, 0, 3, 0, 1, 0})
	f.Add([]byte{2, 0, 0, 0, 255, 255, 1, 128})
	f.Fuzz(func(t *testing.T, msg []byte) {
		c, name, ok := parse(msg)
		if !ok {
			return
		}
		if !c.ClientIP.IsValid() || !c.ServerIP.IsValid() {
			t.Errorf("accepted an entry without an IP: %+v", c)
		}
		if n := name(); len(n.Attributes) > len(msg) {
			t.Errorf("got a key of %d bytes from a message of only %d", len(n.Attributes), len(msg))
		}
	})
}
