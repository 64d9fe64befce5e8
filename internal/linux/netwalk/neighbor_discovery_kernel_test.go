//go:build kernel

package netwalk

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestWalkNamesDroppedNeighborDiscovery(t *testing.T) {
	server := netip.MustParseAddrPort("[fd00:2::2]:80")
	c := Connection{Protocol: unix.IPPROTO_TCP, Source: netip.MustParseAddr("fd00:1::2"), Dialed: server, Target: server}
	for rules, works := range map[string]bool{
		"policy drop; ct state established,related accept; icmpv6 type echo-request accept":            false,
		"icmpv6 type nd-neighbor-solicit drop":                                                         false,
		"policy drop; icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept": true,
		"policy drop; ct state invalid drop; meta l4proto ipv6-icmp limit rate 100/second accept":      true,
	} {
		client, router := newRoutedTopology(t)
		runShell(t, router, nftChainScript("filter", "input", 0, rules))
		kithtest.InNamespace(t, client, func() {
			conn, err := net.DialTimeout("tcp", server.String(), map[bool]time.Duration{true: time.Minute, false: time.Second}[works])
			if err == nil {
				_ = conn.Close()
			}
			if (err == nil) != works {
				t.Errorf("%s: a real client got the error %v, want success: %t", rules, err, works)
			}
		})
		kithtest.InNamespace(t, router, func() {
			doubts := slices.DeleteFunc(Walk(c), func(c agentapi.Check) bool { return c.Result == agentapi.CheckPassed })
			if works != (len(doubts) == 0) || !works && !strings.Contains(doubts[0].Detail, "neighbor discovery") {
				t.Errorf("%s: got the doubts %v, want one about neighbor discovery: %t", rules, doubts, !works)
			}
		})
	}
}
