//go:build kernel

package firewallcheck

import (
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestNATRuleThatMayForwardAPortIsAWarning(t *testing.T) {
	const rule, toNode = "iptables -t nat -A PREROUTING -p tcp ", " --dport 80 -j DNAT --to 192.0.2.1:8080"
	nft := func(condition string) string {
		return "nft 'table ip mine { chain c { type nat hook prerouting priority -100; " + condition + " dnat to 192.0.2.1; }; }'"
	}
	undecided, proxy := []string{"warning PodTrafficDiverted", "cannot judge"}, []string{"error PodTrafficDiverted"}
	for _, tt := range []struct {
		name, script string
		want         []string
	}{
		{"ipset of destinations", rule + "-m set --match-set s dst" + toNode, undecided},
		{"ipset of clients", rule + "-m set --match-set s src -j REDIRECT", undecided},
		{"ipset of exempt clients", rule + "-m set ! --match-set s src" + toNode, undecided},
		{"ipset in an earlier rule", rule + "-m set ! --match-set s dst -j RETURN; " + rule + toNode, undecided},
		{"ipset in a jump", "iptables -t nat -N web; " + rule + "-m set --match-set s dst -j web; iptables -t nat -A web -p tcp" + toNode, undecided},
		{"legacy ipset", "iptables-legacy -w -t nat -A PREROUTING -p tcp -m set --match-set s dst" + toNode, undecided},
		{"floating IP", rule + "-d 192.0.2.200" + toNode, undecided},
		{"floating IPv6 address", "ip6tables -t nat -A PREROUTING -d fd01::200 -j REDIRECT", undecided},
		{"set of floating IPs", nft("ip daddr { 192.0.2.1, 192.0.2.200, 192.0.2.201 }"), undecided},
		{"mark", rule + "-m mark --mark 1" + toNode, undecided},
		{"MAC address", nft("ether saddr 2:0:0:0:0:1"), undecided},
		{"all but a mark", rule + "-m mark ! --mark 1" + toNode, proxy},
		{"all but an ipset of destinations", rule + "-m set --match-set s dst -j RETURN; " + rule + toNode, proxy},
		{"all but a floating IP", rule + "! -d 192.0.2.200" + toNode, proxy},
		{"ipset that limits only local pods", rule + "-i kith-+ -m set ! --match-set s dst -j RETURN; " + rule + toNode, proxy},
		{"set with the node's network", nft("ip daddr { 127.0.0.1, 192.0.2.0/24 }"), proxy},
		{"Service IP with IPVS", "ip link add kube-ipvs0 type bridge; ip addr add 10.96.0.10/32 dev kube-ipvs0; " + rule + "-d 10.96.0.10" + toNode, proxy},
		{"TPROXY", "iptables -t mangle -A PREROUTING -p tcp -m set --match-set s dst -j TPROXY --on-port 1", proxy},
		{"the remedy", rule + "-m set --match-set s dst -m addrtype --dst-type LOCAL" + toNode, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if strings.Contains(tt.script, "legacy") {
				kithtest.RequireLegacyIPTables(t)
			}
			onNode(t, func() {
				if err := netlink.IpsetCreate("s", "hash:ip", netlink.IpsetCreateOptions{}); err != nil {
					t.Fatal(err)
				}
				shell(t, tt.script)
				if found := expect(t, clusterOf(2), tt.want...); len(found) > 1 {
					t.Errorf("got %v, want one problem", found)
				}
			})
		})
	}
}

func TestForwardOfAnotherNodesRoutedFloatingIPIsAWarning(t *testing.T) {
	onNode(t, func() {
		c := clusterOf(2)
		shell(t, "iptables -t nat -A PREROUTING -d 198.51.100.7 -j DNAT --to 192.0.2.1")
		expect(t, c, "error PodTrafficDiverted")
		c.SecondaryIPs = kithtest.Addrs("198.51.100.7")
		expect(t, c, "warning PodTrafficDiverted", "cannot judge")
	})
}
