//go:build kernel

package netwalk

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
)

// TestRoutingRulesAreEvaluatedLikeTheKernel compares the interfaces of lookups in a FIB and in the kernel.
func TestRoutingRulesAreEvaluatedLikeTheKernel(t *testing.T) {
	const changes = `rule add pref 90 table 7; rule add pref 89 table main suppress_prefixlength 0; rule add pref 88 nop
		rule add pref 87 not fwmark 1/3 table 7; rule add pref 86 dport 80-81 prohibit; rule add pref 85 ipproto udp goto 89
		rule add pref 84 uidrange 5-6 blackhole; rule add pref 83 iif r1 unreachable; rule add pref 82 tos 0x10 table 7
		rule add pref 81 fwmark 5 goto 1000; rule add pref 80 iif lo sport 80 table 7; rule add pref 79 oif r2 table 7
		route add throw SERVER table 7 metric 9; route add blackhole SERVER table 7 metric 8; rule add pref 78 to SERVER table main`
	for flag, server := range map[string]netip.Addr{"-4": netip.MustParseAddr("10.0.2.2"), "-6": netip.MustParseAddr("fd00:2::2")} {
		_, router := newRoutedTopology(t)
		script := "route add default dev r1 table 7;" + strings.NewReplacer("\n", ";", "SERVER", server.String()).Replace(changes)
		for change := range strings.SplitSeq(script, ";") {
			runShell(t, router, "ip "+flag+" "+change)
			kithtest.InNamespace(t, router, func() { compareLookups(t, server, change) })
		}
	}
}

func compareLookups(t *testing.T, to netip.Addr, change string) {
	k, err := openNftablesReader(0, to)
	if err != nil {
		t.Fatal(err)
	}
	defer k.close()
	rules, rulesErr := ReadRoutingRules(k.routeConn, k.family)
	fib, err := ReadFIB(&netlink.Handle{}, int(k.family), rules, func(netip.Prefix, netlink.Route) bool { return true })
	if err != nil || rulesErr != nil {
		t.Fatal(err, rulesErr)
	}
	for _, protocol := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		for _, s := range []Selector{{}, {Mark: 5}, {Mark: 5, DestinationPort: 81}, {DestinationPort: 82}, {Mark: 1, SourcePort: 80}} {
			ends := tuple{netip.AddrPortFrom(netip.Addr{}, s.SourcePort), netip.AddrPortFrom(to, s.DestinationPort)}
			want, _ := k.readRoute(routeQuery{tuple: ends, protocol: protocol, mark: s.Mark})
			_, got := fib.Lookup(RoutedPacket{Protocol: protocol, Selector: s}, to)
			if got.Type != unix.RTN_UNICAST {
				got.LinkIndex = 0
			}
			if got.LinkIndex != int(want.link.index) {
				t.Errorf("after %q: %s, protocol %d, %+v: got interface %d, want %d", change, to, protocol, s, got.LinkIndex, want.link.index)
			}
		}
	}
}
