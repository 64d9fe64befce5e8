package supernet

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestOfReturnsLongestPrefixThatContainsAll(t *testing.T) {
	for prefixes, want := range map[string]string{
		"10.244.1.0/24":                          "10.244.1.0/24",
		"10.244.1.0/24 10.244.2.0/24 fd00::/64":  "10.244.0.0/22",
		"10.244.1.0/24 10.0.0.0/8 10.244.2.0/24": "10.0.0.0/8",
		"10.0.0.0/24 192.168.0.0/24":             "invalid Prefix",
		"fd00::/64":                              "invalid Prefix",
	} {
		if got := Of(kithtest.Prefixes(strings.Fields(prefixes)...), netip.IPv4Unspecified()); got.String() != want {
			t.Errorf("%s: got %s, want %s", prefixes, got, want)
		}
	}
}

func TestWidenStopsShortOfAvoidedAddresses(t *testing.T) {
	avoid := kithtest.Addrs("10.0.0.1", "fd00::1")
	for prefix, want := range map[string]string{
		"10.244.4.0/22": "10.244.0.0/16", "10.0.4.0/22": "10.0.4.0/22", "10.128.0.0/9": "10.128.0.0/9",
		"fd00:10:244::/56": "fd00:10::/32", "fd00:0:244::/56": "fd00:0:244::/56",
	} {
		if got := Widen(netip.MustParsePrefix(prefix), avoid); got.String() != want {
			t.Errorf("%s: got %s, want %s", prefix, got, want)
		}
	}
}
