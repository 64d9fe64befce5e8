//go:build kernel

package netwalk

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestReversePathConflictsAreFoundBeforeKithIsInstalled(t *testing.T) {
	prerouting := func(rules string) string { return nftChainScript("filter", "prerouting", -290, rules) }
	const both, none = "46", ""
	for _, tt := range []struct{ name, script, wantFamilies string }{
		{"IPv6 only", prerouting("icmpv6 type nd-router-advert accept; meta nfproto ipv6 fib saddr . iif oif missing drop"), "6"},
		{"with mark", prerouting("fib saddr . mark . iif oif missing drop"), none},
		{"comparison with zero", prerouting("fib saddr . iif oif 0 drop"), both},
		{"drop policy", prerouting("policy drop; fib saddr . iif oif exists accept"), both},
		{"drop policy with mark", prerouting("policy drop; fib saddr . mark . iif oif exists accept"), none},
		{"only counts", prerouting("fib saddr . iif oif missing counter"), none},
		{"other interface", prerouting("iifname r2 fib saddr . iif oif missing drop"), none},
		{"node's interface", prerouting("iifname r1 fib saddr . iif oif missing drop"), both},
		{"iptables", "iptables-nft -t raw -A PREROUTING -m rpfilter -j RETURN; iptables-nft -t raw -A PREROUTING -j DROP", "4"},
		{"iptables outside the tunnel", "iptables-nft -t raw -A PREROUTING ! -i kith+ -m rpfilter --invert -j DROP", none},
		{"legacy", "ip6tables-legacy -w -t mangle -A PREROUTING -m rpfilter --invert -j DROP", "6"},
		{"legacy with mark", "iptables-legacy -w -t mangle -A PREROUTING -m rpfilter --validmark --invert -m comment --comment rpfilter -j DROP", none},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if strings.Contains(tt.script, "legacy") {
				kithtest.RequireLegacyIPTables(t)
			}
			_, router := newRoutedTopology(t)
			runShell(t, router, tt.script)
			for family, own := range map[string]netip.Addr{"4": netip.MustParseAddr("10.0.1.1"), "6": netip.MustParseAddr("fd00:1::1")} {
				kithtest.InNamespace(t, router, func() {
					checks, err := ReversePathSample{Source: own.Next(), Destination: own}.FindChecks()
					got := checks.Conflicts
					if want := strings.Count(tt.wantFamilies, family); err != nil || len(got) != want {
						t.Errorf("IPv%s: got conflicts %q and error %v, want %d conflicts", family, got, err, want)
					}
				})
			}
		})
	}
}
