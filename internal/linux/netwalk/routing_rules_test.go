package netwalk

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

func FuzzRoutingRuleIsParsedAndEvaluated(f *testing.F) {
	f.Add([]byte{unix.AF_INET, 8}, encodeAttribute(unix.FRA_DST, []byte{10, 0, 0, 0}))
	f.Fuzz(func(t *testing.T, header, attributes []byte) {
		rule := parseRoutingRule(nfnetlink.Message{Header: header, Attributes: attributes})
		to := netip.MustParseAddr("11.0.0.1")
		if rule.matches(RoutedPacket{}, to) && !rule.inverted && rule.To.IsValid() && !rule.To.Contains(to) {
			t.Errorf("got a match of %s for %s, want none", rule.To, to)
		}
	})
}
