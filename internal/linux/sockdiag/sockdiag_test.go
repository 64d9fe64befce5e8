package sockdiag

import "testing"

// FuzzParseSocket checks that no reply causes a panic, or yields an invalid or IPv4-mapped address.
func FuzzParseSocket(f *testing.F) {
	f.Add([]byte{1})
	f.Add(make([]byte, replyLen))
	f.Add([]byte{replyLocalIPAt + 10: 0xff, 0xff, replyLen: 0})
	f.Fuzz(func(t *testing.T, data []byte) {
		_ = parseError(data)
		if s, ok := parseSocket(data); ok && (!s.Local.IsValid() || !s.Remote.IsValid() || s.Local.Addr().Is4In6() || s.Remote.Addr().Is4In6()) {
			t.Errorf("got %+v, want valid, unmapped addresses", s)
		}
	})
}
