package checksum

import (
	"net/netip"
	"testing"
)

func TestChecksumFollowsRFC1071(t *testing.T) {
	example := []byte{0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7} // from section 3
	for _, tt := range []struct {
		name string
		data []byte
		sum  uint16
	}{
		{"example", example, 0xddf2},
		{"swapped bytes", []byte{0x01, 0x00, 0x03, 0xf2, 0xf5, 0xf4, 0xf7, 0xf6}, 0xf2dd},
		{"first three bytes", example[:3], 0xf201},
		{"last five bytes", example[3:], 0xf0eb},
		{"with its checksum", append(example, 0x22, 0x0d), 0xffff},
		{"second carry", []byte{0xff, 0xff, 0xff, 0xff, 0x00, 0x01}, 1},
		{"empty", nil, 0},
	} {
		if got := Of(tt.data); got != ^tt.sum {
			t.Errorf("%s: got %#04x, want %#04x", tt.name, got, ^tt.sum)
		}
	}
}

func TestUDPChecksumCoversPseudoHeaderAndIsNeverZero(t *testing.T) {
	for _, tt := range []struct {
		name, from, to string
		datagram       []byte
		want           uint16
	}{
		{"IPv4", "192.0.2.1", "192.0.2.2", []byte{0, 53, 4, 0, 0, 9, 0, 0, 7}, 0x70a3},
		{"IPv6", "2001:db8::1", "2001:db8::2", []byte{0, 53, 4, 0, 0, 9, 0, 0, 7}, 0x9932},
		{"zero", "192.0.2.1", "192.0.2.2", []byte{0, 53, 4, 0, 0, 10, 0, 0, 119, 161}, 0xffff},
	} {
		if got := UDP(netip.MustParseAddr(tt.from), netip.MustParseAddr(tt.to), tt.datagram); got != tt.want {
			t.Errorf("%s: got %#04x, want %#04x", tt.name, got, tt.want)
		}
	}
}
