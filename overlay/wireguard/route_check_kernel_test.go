//go:build kernel

package wireguard_test

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

// routingChange adds a route or rule, as other software on the node might.
type routingChange func(vpn netlink.Link) error

func foreignRoute(kind int, cidr string, table int) routingChange {
	return func(vpn netlink.Link) error {
		r := &netlink.Route{Type: kind, Table: table, Priority: 10}
		_, r.Dst, _ = net.ParseCIDR(cidr)
		if kind == unix.RTN_UNICAST {
			r.LinkIndex = vpn.Attrs().Index
		}
		return netlink.RouteAdd(r)
	}
}

func foreignRule(priority, table int, edit func(*netlink.Rule)) routingChange {
	return func(netlink.Link) error {
		r := netlink.NewRule()
		r.Priority, r.Table = priority, table
		edit(r)
		return netlink.RuleAdd(r)
	}
}

// TestRouteConflictIsReportedOnlyIfPodsAreCutOff checks that each routing change triggers Changed, and that it is
// reported as a conflict exactly if it makes pods unreachable.
func TestRouteConflictIsReportedOnlyIfPodsAreCutOff(t *testing.T) {
	const main, unicast, both = unix.RT_TABLE_MAIN, unix.RTN_UNICAST, " [10.244.1.0/24 10.244.2.0/24]"
	_, pods, _ := net.ParseCIDR("10.244.0.0/16")
	vpnRule, vpnRoute := foreignRule(5270, 52, func(*netlink.Rule) {}), foreignRoute(unicast, "10.0.0.0/8", 52)
	fullTunnel := []routingChange{foreignRoute(unicast, "0.0.0.0/0", 51820), foreignRule(32765, 51820, func(r *netlink.Rule) { r.Mark, r.Invert = 1, true })}
	for name, c := range map[string]struct {
		changes []routingChange
		pod     string // the pod IP that becomes unreachable
		want    string
	}{
		"VPN table":   {[]routingChange{vpnRule, vpnRoute}, "10.244.2.2", `route "10.0.0.0/8 dev vpn0" in table 52 (ip rule 5270)` + both},
		"full tunnel": {fullTunnel, "10.244.2.2", `route "0.0.0.0/0 dev vpn0" in table 51820 (ip rule 32765)` + both},
		"rule by source": {[]routingChange{vpnRoute, foreignRule(9, 52, func(r *netlink.Rule) { r.Src = pods })},
			"10.244.2.2", `route "10.0.0.0/8 dev vpn0" in table 52 (ip rule 9)` + both},
		"kill switch": {[]routingChange{vpnRule, foreignRoute(unix.RTN_UNREACHABLE, "10.0.0.0/8", 52)},
			"10.244.2.2", `route "unreachable 10.0.0.0/8" in table 52 (ip rule 5270)` + both},
		"rejecting rule": {[]routingChange{foreignRule(7, 0, func(r *netlink.Rule) { r.Dst, r.Type = pods, unix.FR_ACT_PROHIBIT })},
			"10.244.2.2", "ip rule 7" + both},
		"narrower route": {[]routingChange{foreignRoute(unicast, "10.244.2.128/26", main)},
			"10.244.2.130", `route "10.244.2.128/26 dev vpn0" in table main [10.244.2.0/24]`},
		"narrower blackhole": {[]routingChange{foreignRoute(unix.RTN_BLACKHOLE, "10.244.2.128/26", main)},
			"10.244.2.130", `route "blackhole 10.244.2.128/26" in table main [10.244.2.0/24]`},
		"IPv6 lower metric": {[]routingChange{foreignRoute(unicast, "fd00:244:0:2::/64", main)},
			"fd00:244:0:2::2", `route "fd00:244:0:2::/64 dev vpn0" in table main [fd00:244:0:2::/64]`},
		"IPv6 VPN table": {[]routingChange{foreignRoute(unicast, "fd00::/8", 52), foreignRule(5270, 52, func(r *netlink.Rule) { r.Family = unix.AF_INET6 })},
			"fd00:244:0:2::2", `route "fd00::/8 dev vpn0" in table 52 (ip rule 5270) [fd00:244:0:1::/64 fd00:244:0:2::/64]`},
		"wg-quick":         {changes: append(fullTunnel, foreignRule(32764, main, func(r *netlink.Rule) { r.SuppressPrefixlen = 0 }))},
		"suggested remedy": {changes: []routingChange{vpnRule, vpnRoute, foreignRule(5269, main, func(r *netlink.Rule) { r.Dst = pods })}},
		"harmless routes": {changes: []routingChange{vpnRule, vpnRoute, foreignRoute(unix.RTN_THROW, "10.244.0.0/16", 52),
			foreignRoute(unicast, "10.0.0.0/8", main), foreignRoute(unicast, "10.244.2.0/24", main), foreignRoute(unix.RTN_BLACKHOLE, "10.244.1.64/26", main)}},
	} {
		t.Run(name, func(t *testing.T) {
			n, check := newRouteCheckNode(t, cmp.Or(c.pod, "10.244.2.2"))
			n.changeRouting(c.changes...)
			select {
			case <-check.Changed():
			case <-time.After(testTimeout):
				t.Error("no signal")
			}
			if got := describeConflicts(n, check); got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
			if c.want == "" {
				mustReach(t, n, netip.MustParseAddr("10.244.2.2"))
			} else if n.pingOnce(netip.MustParseAddr(c.pod)) {
				t.Errorf("%s is still reachable", c.pod)
			}
		})
	}
}

// TestRuleForOnePodIsAConflict checks that a routing rule that selects one pod's source IP is reported as a conflict
// once that pod starts.
func TestRuleForOnePodIsAConflict(t *testing.T) {
	n, check := newRouteCheckNode(t, "10.244.2.2")
	_, pod, _ := net.ParseCIDR("10.244.1.7/32")
	apply := func(changes ...routingChange) {
		n.changeRouting(changes...)
		select {
		case <-check.Changed():
		case <-time.After(testTimeout):
			t.Error("no signal")
		}
	}
	apply(foreignRoute(unix.RTN_UNICAST, "0.0.0.0/0", 100), foreignRule(1000, 100, func(r *netlink.Rule) { r.Src = pod }))
	if got := describeConflicts(n, check); got != "" {
		t.Errorf("without the pod: got %s, want no conflict", got)
	}
	apply(func(netlink.Link) error {
		veth := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "kt-pod", Flags: net.FlagUp}}
		return errors.Join(netlink.LinkAdd(veth), os.WriteFile("/proc/sys/net/ipv4/conf/kt-pod/forwarding", []byte("1"), 0),
			netlink.RouteAdd(&netlink.Route{Dst: pod, LinkIndex: veth.Index}))
	})
	want := `route "0.0.0.0/0 dev vpn0" in table 100 (ip rule 1000) [10.244.1.0/24 10.244.2.0/24]`
	if got := describeConflicts(n, check); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// TestRuleForSomePacketsIsAConflictForThosePackets adds the rules of a router with several uplinks. The second rule
// leads to the main table, as Tailscale's rule for its own packets does.
func TestRuleForSomePacketsIsAConflictForThosePackets(t *testing.T) {
	_, pods, _ := net.ParseCIDR("10.244.0.0/16")
	for want, selects := range map[string]func(*netlink.Rule){
		"fwmark 0x100":            func(r *netlink.Rule) { r.Mark, r.Mask = 0x100, new(uint32(0x3f00)) },
		"iif eth0":                func(r *netlink.Rule) { r.IifName = "eth0" },
		"dport 443":               func(r *netlink.Rule) { r.IPProto, r.Dport = unix.IPPROTO_TCP, netlink.NewRulePortRange(443, 444) },
		"from 192.0.2.0 iif eth0": func(r *netlink.Rule) { r.IifName, r.Src = "eth0", netlink.NewIPNet(net.ParseIP("192.0.2.0")) },
		"iif eth0 sport 53":       func(r *netlink.Rule) { r.IifName, r.Sport = "eth0", netlink.NewRulePortRange(53, 53) },
	} {
		t.Run(want, func(t *testing.T) {
			n, check := newRouteCheckNode(t, "10.244.2.2")
			n.changeRouting(foreignRoute(unix.RTN_UNICAST, "0.0.0.0/0", 100), foreignRule(1000, 100, selects),
				foreignRule(1001, unix.RT_TABLE_MAIN, func(r *netlink.Rule) { r.Mark = 0x80000 }))
			got, err := check.Conflicts(n.desiredMesh())
			if err != nil || len(got) != 1 || got[0].Rule != 1000 || got[0].Selector != want {
				t.Errorf("got %+v and %v, want rule 1000 with the selector %q", got, err, want)
			}
			n.changeRouting(foreignRule(999, unix.RT_TABLE_MAIN, func(r *netlink.Rule) { r.Dst = pods }))
			if got := describeConflicts(n, check); got != "" {
				t.Errorf("after the suggested remedy: got %s, want no conflict", got)
			}
		})
	}
}

func TestConflictAfterManyHarmlessRulesIsFound(t *testing.T) {
	n, check := newRouteCheckNode(t, "10.244.2.2")
	n.changeRouting(foreignRule(900, 0, func(r *netlink.Rule) { r.Type = unix.FR_ACT_NOP }), foreignRoute(unix.RTN_UNICAST, "0.0.0.0/0", 130))
	for table := 101; table <= 130; table++ {
		n.changeRouting(foreignRule(1000+table, table, func(r *netlink.Rule) { r.Mark = uint32(table) }))
	}
	want := `route "0.0.0.0/0 dev vpn0" in table 130 (ip rule 1130) [10.244.1.0/24 10.244.2.0/24]`
	if got := describeConflicts(n, check); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestRuleForNodeIPIsAConflict adds the source routing that cloud-init and netplan set up on a node with two uplinks.
// It diverts the node's replies to pods.
func TestRuleForNodeIPIsAConflict(t *testing.T) {
	n, check := newRouteCheckNode(t, "10.244.2.2")
	check.SetNodeIPs(func() []netip.Addr { return n.object.InternalIPs })
	_, pods, _ := net.ParseCIDR("10.244.0.0/16")
	from := func(ip string) func(*netlink.Rule) {
		return func(r *netlink.Rule) { r.Src = netlink.NewIPNet(net.ParseIP(ip)) }
	}
	for _, step := range []struct {
		name   string
		change routingChange
		want   string
	}{
		{"a table without a rule", foreignRoute(unix.RTN_UNICAST, "0.0.0.0/0", 101), ""},
		{"a rule for the second uplink", foreignRule(32001, 101, from("192.0.2.1")), ""},
		{"a rule for the node IP", foreignRule(32000, 101, from(n.object.InternalIPs[0].String())),
			`route "0.0.0.0/0 dev vpn0" in table 101 (ip rule 32000) [10.244.1.0/24 10.244.2.0/24]`},
		{"the remedy", foreignRule(31999, unix.RT_TABLE_MAIN, func(r *netlink.Rule) { r.Dst = pods }), ""},
	} {
		n.changeRouting(step.change)
		if got := describeConflicts(n, check); got != step.want {
			t.Errorf("after %s: got %q, want %q", step.name, got, step.want)
		}
	}
}

// changeRouting applies the changes on a node from newRouteCheckNode.
func (n *testNode) changeRouting(changes ...routingChange) {
	n.do(func() {
		vpn, _ := netlink.LinkByName("vpn0")
		for _, change := range changes {
			if err := change(vpn); err != nil {
				n.network.tb.Error(err)
			}
		}
	})
}

// newRouteCheckNode returns a node that has a device vpn0, no pods and no conflicts, and that can reach the given pod
// on another node.
func newRouteCheckNode(t *testing.T, pod string) (*testNode, *wireguard.RouteCheck) {
	l := newTestNetwork(t, 1500)
	a, b := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	b.do(func() { addAddr(t, "lo", netip.MustParsePrefix("10.244.2.130/32")) })
	b.startEchoServer(netip.MustParseAddr(pod))
	l.reconcile()
	var check *wireguard.RouteCheck
	var err error
	a.do(func() {
		for _, cidr := range a.object.PodCIDRs {
			removeAddr(t, "lo", podAddr(cidr))
		}
		if err = netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "vpn0", Flags: net.FlagUp}}); err == nil {
			check, err = wireguard.OpenRouteCheck("kt")
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	mustReach(t, a, netip.MustParseAddr(pod))
	if got := describeConflicts(a, check); got != "" {
		t.Errorf("on a healthy node: %s", got)
	}
	done := make(chan error)
	go func() { done <- check.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := errors.Join(<-done, check.Close()); err != nil {
			t.Error(err)
		}
	})
	return a, check
}

func describeConflicts(n *testNode, check *wireguard.RouteCheck) string {
	conflicts, err := check.Conflicts(n.desiredMesh())
	if err != nil {
		n.network.tb.Fatal(err)
	}
	var lines []string
	for _, c := range conflicts {
		lines = append(lines, fmt.Sprint(c, c.CIDRs))
	}
	return strings.Join(lines, "\n")
}
