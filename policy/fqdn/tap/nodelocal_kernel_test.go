//go:build kernel

package tap

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/fqdn/dns"
)

// TestUntrackedNodeLocalResponsesAreInspected checks responses from a node-local DNS cache whose traffic is exempt from
// conntrack, both at its link-local IP and at the DNS Service's IP.
func TestUntrackedNodeLocalResponsesAreInspected(t *testing.T) {
	l := newTestNetwork(t)
	cache := &testNetwork{t, l.node, l.pod, l.node}
	tap, calls := l.startBlockingTap()
	must(t, tap.SetFilter(singlePodFilter()))
	for _, address := range []string{"169.254.20.10", serverAddresses[0]} {
		kithtest.InNamespace(t, l.node, func() {
			lo, err := netlink.LinkByName("lo")
			must(t, err)
			must(t, netlink.LinkSetUp(lo))
			must(t, netlink.AddrAdd(lo, &netlink.Addr{IPNet: hostPrefix(address), Flags: unix.IFA_F_NODAD}))
			tool := exec.Command("nft", "-f", "-")
			tool.Stdin = strings.NewReader(`table ip raw {
				chain there { type filter hook prerouting priority raw; ip daddr ` + address + ` udp dport 53 notrack; }
				chain back { type filter hook output priority raw; ip saddr ` + address + ` udp sport 53 notrack; }
			}`)
			if out, err := tool.CombinedOutput(); err != nil {
				t.Fatalf("nft: %v: %s", err, out)
			}
		})
		cache.serveDNS(address, 0)
		c := l.dial("udp", address)
		_, err := c.Write(buildQuery(t))
		must(t, err)
		want := inspectedResponse{netip.MustParseAddr(podAddresses[0]), []dns.Record{{Name: "www.example.com", Address: netip.MustParseAddr("203.0.113.7"), TTL: 30 * time.Second}}}
		if d := cmp.Diff(want, receive(t, calls), cmp.AllowUnexported(inspectedResponse{}), cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
			t.Errorf("%s: inspected (-want +got)\n%s", address, d)
		}
		if _, err := readWithTimeout(t, c, 20*time.Second); err != nil {
			t.Errorf("%s: no response after inspection: %v", address, err)
		}
	}
}
