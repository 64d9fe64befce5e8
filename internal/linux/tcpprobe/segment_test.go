package tcpprobe

import (
	"net/netip"
	"testing"
)

//kith:network
func FuzzParseSegment(f *testing.F) {
	for _, ends := range [][2]string{{"192.0.2.1:80", "10.244.1.5:40000"}, {"[2001:db8::1]:80", "[fd00::5]:40000"}} {
		s := segment{from: netip.MustParseAddrPort(ends[0]), to: netip.MustParseAddrPort(ends[1]), seq: 1 << 31, ack: 7, flags: flagRST}
		if got, _ := parseSegment(s.packet()); got != s {
			f.Fatalf("got %+v, want %+v", got, s)
		}
		f.Add(s.packet())
	}
	f.Fuzz(func(t *testing.T, packet []byte) {
		if s, ok := parseSegment(packet); ok {
			if again, _ := parseSegment(s.packet()); again != s {
				t.Errorf("got %+v after encoding %+v", again, s)
			}
		}
	})
}
