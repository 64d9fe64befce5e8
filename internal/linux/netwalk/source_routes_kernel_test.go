//go:build kernel

package netwalk

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestRoutedDifferentlyFollowsSourceRules(t *testing.T) {
	const rule = "ip rule add from 10.0.2.1 table 78; "
	for _, tt := range []struct{ name, script, want string }{
		{"no rule", "true", "[]"},
		{"rule for another source", "ip rule add from 10.0.2.9 table 78; ip route add default via 10.0.2.2 table 78", "[]"},
		{"one network through a VPN", rule + "ip route add 198.51.100.0/24 via 10.0.2.2 table 78", "[198.51.100.0/24]"},
		{"the main table agrees", rule + "ip route add 198.51.100.0/24 via 10.0.2.2 table 78; ip route add 198.51.100.0/25 via 10.0.2.2", "[198.51.100.128/25]"},
		{"the same next hop", rule + "ip route add 198.51.100.0/24 via 10.0.1.2 table 78", "[]"},
	} {
		_, router := newRoutedTopology(t)
		runShell(t, router, "ip route replace default via 10.0.1.2; "+tt.script)
		kithtest.InNamespace(t, router, func() {
			if got, err := RoutedDifferently(netip.MustParseAddr("10.0.2.1"), netip.MustParseAddr("10.0.1.1"), nil); err != nil || fmt.Sprint(got) != tt.want {
				t.Errorf("%s: got %v (%v), want %s", tt.name, got, err, tt.want)
			}
		})
	}
}
