//go:build kernel

package firewallcheck

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/egress"
)

// clusterOf returns a dual-stack cluster with node encryption. The local node is an API server and an egress gateway.
func clusterOf(nodes int) Cluster {
	c := Cluster{Network: compile.Network{
		Node: "n1", APIServer: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:6443")},
		Ports:  compile.Ports{WireGuard: 51820, Probe: 7947, Announce: 7948},
		Egress: egress.Rules{Node: "n1", Objects: []egress.EgressGateway{{Nodes: []string{"n1"}}}},
	}}
	c.Exceptions.Relay = netip.MustParsePrefix("248.0.0.0/6")
	guard := &c.Exceptions.NodeTraffic
	guard.ExemptPorts = []compile.ProtocolPort{{Protocol: unix.IPPROTO_TCP, Port: 22}}
	for i := 1; i <= nodes; i++ {
		ip := func(format string) netip.Addr { return netip.MustParseAddr(fmt.Sprintf(format, i)) }
		n := policy.Node{Name: fmt.Sprint("n", i), Addresses: []netip.Addr{ip("192.0.2.%d"), ip("fd01::%d")}, MeshIPs: []netip.Addr{ip("10.244.%d.1"), ip("fd00:%d::1")}}
		n.PodCIDRs = []netip.Prefix{netip.PrefixFrom(n.MeshIPs[0], 24).Masked(), netip.PrefixFrom(n.MeshIPs[1], 64).Masked()}
		c.Nodes, guard.Addresses = append(c.Nodes, n), append(guard.Addresses, n.Addresses...)
	}
	return c
}

func shell(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// onNode runs test in a new network namespace that has the interfaces and servers of node n1.
func onNode(t *testing.T, test func()) {
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		shell(t, "ip -b - <<X\nlink set lo up\nlink add eth0 up type veth peer name kith0\naddress add 192.0.2.1/24 dev eth0\naddress add fd01::1/64 dev eth0 nodad\nX")
		for _, address := range []string{":22", ":2049", ":10250"} {
			l, err := net.Listen("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = l.Close() })
		}
		test()
	})
}

// expect checks that the problems, each preceded by its severity and code, contain the texts. Without texts, it expects
// no problem.
func expect(t *testing.T, c Cluster, texts ...string) []agentapi.Problem {
	t.Helper()
	found, err := Check(c)
	if err != nil {
		t.Fatal(err)
	}
	got := ""
	for _, p := range found {
		got += fmt.Sprintln(p.Severity, p.Code, p)
	}
	if len(texts) == 0 && got != "" {
		t.Errorf("got %s, want no problem", got)
	}
	for _, want := range texts {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	return found
}

func closedChain(hook, rules string) string {
	return fmt.Sprintf("nft 'table inet mine { chain c { type filter hook %s priority 0; policy drop; ct state established accept; %s; }; }'\n", hook, rules)
}

const (
	podError, podWarning   = "error FirewallDropsPodTraffic", "warning FirewallDropsPodTraffic"
	nodeError, nodeWarning = "error FirewallDropsNodeTraffic", "warning FirewallDropsNodeTraffic"

	allowPings, allowKith = "meta l4proto { 1, 58 } accept; ", "udp dport 7947-7948 accept; "
	allowCluster          = allowPings + allowKith + "tcp dport { 6443, 10250 } accept; "
)

// TestRemedyAllowsDroppedTraffic runs each printed command, which must also cover the nodes that join afterward.
func TestRemedyAllowsDroppedTraffic(t *testing.T) {
	for _, tt := range []struct{ name, script, kind, traffic string }{
		{"forward", closedChain("forward", ""), podError, "between this node's pods"},
		{"one mention", closedChain("forward", "ip saddr 10.244.1.0/24 accept; ip6 saddr fd00::/16 accept"), podError, "from the pods of n2"},
		{"one family", closedChain("forward", "meta nfproto ipv4 accept"), podError, "from the pods of n2"},
		{"hostPorts", closedChain("forward", `iifname "kith*" accept`), podWarning, "hostPorts"},
		{"unknown condition", closedChain("forward", "iifgroup 7 accept"), podWarning, "may drop"},
		{"tunnel ports", closedChain("input", allowPings+"tcp dport { 6443, 10250 } accept"), nodeError, "UDP port 7948 inside the tunnel"},
		{"API server", closedChain("input", allowPings+allowKith+"ip saddr 192.0.2.0/24 accept"), nodeError, "the API server"},
		{"kubelet", closedChain("input", allowPings+allowKith+"tcp dport 6443 accept"), nodeWarning, "TCP port 10250"},
		{"server for the node network", closedChain("input", allowCluster+"ip saddr 192.0.2.0/24 accept"), nodeWarning, "this node's TCP port 2049"},
		{"trusted interface", closedChain("input", allowCluster+"iif eth0 accept"), nodeError, "encrypted traffic from other nodes,"},
		{"port of an interface", closedChain("input", allowCluster+"iifname eth0 tcp dport 2049 accept"), nodeError, "to TCP port 2049"},
		{"gateway pings", closedChain("input", "meta l4proto { tcp, udp } accept"), nodeWarning, "pings"},
		{"relay", closedChain("input", allowCluster) + "ip address add 248.0.0.1 dev kith0", nodeWarning, "a hub relays"},
		{"IPVS", closedChain("input", allowCluster) + "ip link add kube-ipvs0 type bridge; ip address add 10.96.0.1 dev kube-ipvs0", nodeError, "IPVS"},
		{"output", closedChain("output", "oifname eth0 accept"), nodeError, "probes of pods"},
		{"stateless iptables", "iptables -A INPUT -p udp --dport 51820:51821 -j ACCEPT; iptables -A INPUT -j REJECT", nodeError, "ip filter INPUT"},
		{"legacy forward", "iptables-legacy -w -P FORWARD DROP", podError, "iptables-legacy chain FORWARD"},
		{"legacy input", "ip6tables-legacy -w -A INPUT -j DROP", nodeError, "rule 1 of ip6tables-legacy chain INPUT"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if strings.Contains(tt.script, "legacy") {
				kithtest.RequireLegacyIPTables(t)
			}
			onNode(t, func() {
				shell(t, tt.script)
				for _, p := range expect(t, clusterOf(2), tt.kind, tt.traffic) {
					_, command, _ := strings.Cut(p.Remedy, ": ")
					shell(t, command)
				}
				expect(t, clusterOf(20))
			})
		})
	}
}

func TestNewNodeOutsideAllowedCIDRsIsReported(t *testing.T) {
	onNode(t, func() {
		shell(t, closedChain("forward", "ct status dnat accept; ip saddr { 10.244.0.0/21, 10.244.8.0/24 } accept; ip6 saddr fd00::/16 accept"))
		expect(t, clusterOf(8))
		expect(t, clusterOf(9), podError, "from the pods of n9")
	})
}

func TestSingleRuleThatDropsTunnelPortIsAnError(t *testing.T) {
	for _, chain := range []string{"INPUT", "OUTPUT", "PREROUTING -t raw"} {
		onNode(t, func() {
			shell(t, "iptables -A "+chain+" -p udp --dport 7948 -j DROP")
			expect(t, clusterOf(2), nodeError, "UDP port 7948", "delete that rule")
		})
	}
}

// TestRuleForOtherUDPPortsIsNotReported relies on agents and relayed tunnels never sending from an ephemeral port.
func TestRuleForOtherUDPPortsIsNotReported(t *testing.T) {
	onNode(t, func() {
		shell(t, "ip address add 248.0.0.1 dev kith0")
		shell(t, `nft 'table inet mine { chain c { type filter hook input priority 0; udp dport { 10000-51819, 51822-65535 } drop; }; }'`)
		expect(t, clusterOf(2))
	})
}

func TestFirewallThatAllowsTheClusterIsNotReported(t *testing.T) {
	for name, script := range map[string]string{
		"no rules":           "true",
		"closed ports":       closedChain("input", "fib daddr type != local drop; "+allowCluster),
		"exempt port":        closedChain("input", allowCluster+"iifname eth0 tcp dport 22 accept"),
		"rate limits":        closedChain("input", "limit rate over 900/second drop; limit rate 500/second accept"),
		"reverse path check": closedChain("prerouting", "fib saddr . mark . iif oif missing drop; accept"),
	} {
		t.Run(name, func(t *testing.T) {
			onNode(t, func() {
				shell(t, script)
				expect(t, clusterOf(2))
			})
		})
	}
}

func TestDropRuleThatEncryptedNodeTrafficBypassesIsReported(t *testing.T) {
	const chain = "nft flush ruleset; nft 'table inet mine { chain c { type filter hook input priority 0; %s; }; }'"
	onNode(t, func() {
		shell(t, fmt.Sprintf(chain, "iifname eth0 tcp dport 2049 drop"))
		if found := expect(t, clusterOf(2), "warning FirewallRuleBypassed", "from other nodes to TCP port 2049"); len(found) != 1 {
			t.Errorf("got %v, want one problem for both IP families", found)
		}
		for _, rules := range []string{
			"iifname { eth0, kith0, kith1 } tcp dport 2049 drop",
			"ip saddr 192.0.2.0/24 accept; ip6 saddr fd01::/64 accept; iifname eth0 tcp dport 2049 drop",
			"iifname eth0 tcp dport 22 drop", // exempt from encryption
		} {
			shell(t, fmt.Sprintf(chain, rules))
			expect(t, clusterOf(2))
		}
	})
}

func TestUplinkWithoutForwardingIsReported(t *testing.T) {
	onNode(t, func() {
		shell(t, "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.eth0.forwarding=0")
		for _, p := range expect(t, clusterOf(2), podError, "conf/eth0/forwarding is 0") {
			_, command, _ := strings.Cut(p.Remedy, "Run on the node: ")
			shell(t, command)
		}
		expect(t, clusterOf(2))
	})
}

func TestDeletedServiceRulesAreReported(t *testing.T) {
	const iptables = `for c in iptables-%[1]s ip6tables-%[1]s; do $c -w -t nat -N KUBE-SERVICES
		$c -w -t nat -A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES; done`
	const nftables = `for f in ip ip6; do
		nft "table $f kube-proxy { chain services {}; chain nat-prerouting { type nat hook prerouting priority -100; jump services; }; }"; done`
	for _, tt := range []struct{ mode, load, flush, want string }{
		{"nftables", nftables, "nft flush ruleset", "IPv4"},
		{"nftables, one family", nftables, "nft flush table ip6 kube-proxy", "IPv6"},
		{"iptables-nft", fmt.Sprintf(iptables, "nft"), "iptables-nft -t nat -F", "IPv4"},
		{"iptables-legacy", fmt.Sprintf(iptables, "legacy"), "iptables-legacy -w -t nat -F", "IPv4"},
	} {
		t.Run(tt.mode, func(t *testing.T) {
			if tt.mode == "iptables-legacy" {
				kithtest.RequireLegacyIPTables(t)
			}
			onNode(t, func() {
				expect(t, clusterOf(2)) // no rules are missing without kube-proxy
				kubeProxy, err := net.Listen("tcp", ":10256")
				if err != nil {
					t.Fatal(err)
				}
				defer kubeProxy.Close()
				expect(t, clusterOf(2), "warning ServiceRulesDeleted") // the agent started after the flush
				shell(t, tt.load)
				expect(t, clusterOf(2))
				shell(t, tt.flush)
				expect(t, clusterOf(2), "warning ServiceRulesDeleted", tt.want)
			})
		})
	}
}

func TestLinkLocalAddressOnPodInterfaceIsReported(t *testing.T) {
	onNode(t, func() {
		shell(t, "ip link add kith-a up type veth; ip address add fe80::1/64 dev kith-a; ip address add 169.254.20.10/32 dev eth0")
		expect(t, clusterOf(2))
		shell(t, "ip address add 169.254.8.9/16 dev kith-a")
		for _, p := range expect(t, clusterOf(2), "warning PodInterfaceConfigured", "169.254.8.9/16", "kith-a") {
			shell(t, strings.Split(p.Remedy, "`")[3])
		}
		expect(t, clusterOf(2))
		shell(t, "ip address show eth0 | grep 169.254.20.10") // NodeLocal DNSCache keeps its address
	})
}

func TestRulesThatDivertPodTrafficAreReported(t *testing.T) {
	const raw, mangle = "iptables-nft -t raw -A PREROUTING -p udp ", "iptables-nft -t mangle -A PREROUTING -p tcp "
	const proxy = " -j TPROXY --on-port 12345 --tproxy-mark 1"
	for _, tt := range []struct {
		rules string
		want  []string
	}{
		{raw + "--dport 53 -j NOTRACK", []string{"error PodTrafficDiverted", "ip raw PREROUTING", "UDP port 53 from conntrack"}},
		{raw + "--sport 53 -j NOTRACK", []string{"UDP port 53 from conntrack"}},
		{raw + "--dport 53 -m addrtype --dst-type LOCAL -j NOTRACK", nil}, // the remedy
		{raw + "--dport 53 -d 10.96.0.10 -j NOTRACK", nil},                // NodeLocal DNSCache
		{mangle + proxy, []string{"error PodTrafficDiverted", "ip mangle PREROUTING", "transparent proxy"}},
		{mangle + "! -i kith+" + proxy, nil}, // the remedy
	} {
		t.Run(tt.rules, func(t *testing.T) {
			onNode(t, func() {
				shell(t, tt.rules)
				expect(t, clusterOf(2), tt.want...)
			})
		})
	}
}

func TestGatewayWithMissingOrWrongRouteIsReported(t *testing.T) {
	for _, destination := range []string{"0.0.0.0/0", "198.51.100.0/24", "198.51.100.7/32"} {
		c := clusterOf(2)
		c.Egress.LocalIPs = kithtest.Addrs("192.0.2.1")
		c.Egress.Objects = []egress.EgressGateway{{Name: "g", Nodes: []string{"n1"}, Addresses: c.Egress.LocalIPs, Destinations: kithtest.Prefixes(destination)}}
		onNode(t, func() {
			shell(t, "ip route add default via 192.0.2.254")
			expect(t, c)
			shell(t, "ip route replace unreachable default")
			expect(t, c, "error EgressGatewayMisrouted", "an unreachable route matches")
			shell(t, "ip route replace default via 192.0.2.254")
			shell(t, "ip link add wg0 up type veth; ip route add default dev wg0 table 51820; ip rule add not fwmark 51820 table 51820")
			expect(t, c, "warning EgressGatewayMisrouted", "192.0.2.1 is on eth0", "uses wg0")
		})
	}
}

// TestOutputRuleThatDropsServiceTrafficIsReported covers a node's connections to ClusterIPs. The output hook sees them
// with the pod's IP, but with the interface of the route to the ClusterIP.
func TestOutputRuleThatDropsServiceTrafficIsReported(t *testing.T) {
	onNode(t, func() {
		shell(t, "iptables -A OUTPUT -o kith+ -j ACCEPT; iptables -A OUTPUT -d 10.0.0.0/8 -j DROP")
		expect(t, clusterOf(2), nodeWarning, "from this node to Services", "pod CIDRs")
		shell(t, "iptables -I OUTPUT -d 10.244.0.0/16 -j ACCEPT")
		expect(t, clusterOf(2))
	})
}

// inChain returns the commands that add a rule for TCP to a new chain, to which PREROUTING jumps.
func inChain(table, name, rule string) string {
	return fmt.Sprintf("iptables -t %[1]s -N %[2]s; iptables -t %[1]s -A PREROUTING -j %[2]s; iptables -t %[1]s -A %[2]s -p tcp %[3]s", table, name, rule)
}

// TestTransparentProxyForAnyPodTrafficIsAnError has no EgressGateway, because the proxy also bypasses policies.
func TestTransparentProxyForAnyPodTrafficIsAnError(t *testing.T) {
	const proxy, legacy = "meta l4proto tcp tproxy to :1", "iptables-legacy -w -t mangle -A PREROUTING -p tcp -j TPROXY --on-port 1 "
	chain := func(rules string) string {
		return "nft 'table ip mine { chain proxy { " + proxy + "; }; chain c { type filter hook prerouting priority -150; " + rules + "; }; }'"
	}
	const redirect = " -w -t nat -A PREROUTING -p tcp -j REDIRECT --to-ports 1 "
	const dnat = " -w -t nat -A PREROUTING -p tcp -j DNAT --to "
	const namedSet = "nft 'table ip mine { set s { type ipv4_addr; flags interval; }; }'; "
	natChain := func(rules string) string {
		return "nft 'table ip mine { chain c { type nat hook prerouting priority -100; " + rules + "; }; }'"
	}
	const proxied, anyDestination, noAddress = "transparent proxy", "any destination", "REDIRECT needs an address"
	for _, tt := range []struct {
		name, script, want string
	}{
		{"all connections", chain(proxy), proxied},
		{"one port", chain("udp dport 5000 tproxy to :1"), proxied},
		{"one destination", chain("ip daddr 198.51.100.7 " + proxy), proxied},
		{"one pod", chain("ip saddr 10.244.1.77 " + proxy), proxied},
		{"set of pods", chain("ip saddr != { 10.244.1.77, 10.244.1.79 } return; " + proxy), proxied},
		{"public destinations", chain("ip daddr { 0.0.0.0/8, 10.0.0.0/8, 240.0.0.0/4 } return; " + proxy), proxied},
		{"mark", chain("meta mark 7 jump proxy"), proxied},
		{"rate", chain("limit rate 1/day " + proxy), proxied},
		{"verdict map", chain("tcp dport vmap { 22 : accept, 5432 : goto proxy }"), proxied},
		{"load balancer", chain("numgen inc mod 2 vmap { 0 : accept, 1 : goto proxy }"), proxied},
		{"from the tunnel", chain("iifname kith1 " + proxy), proxied},
		{"chain that is named like Docker's", inChain("mangle", "DOCKER_PROXY", "-j TPROXY --on-port 1"), proxied},
		{"NAT chain that is named like Docker's", inChain("nat", "DOCKER_PROXY", "-j REDIRECT"), proxied},
		{"Cilium's DNS proxy", inChain("mangle", "CILIUM_PRE_mangle", "-m mark --mark 0x1000200 -j TPROXY --on-port 1"), ""},
		{"kind's resolver", inChain("nat", "DOCKER_OUTPUT", "-d 192.0.2.254 --dport 53 -j DNAT --to 127.0.0.11:4053"), ""},
		{"legacy", legacy + "-d 198.51.100.0/25 --dport 5432", proxied},
		{"redirect", natChain("ip daddr { 10.0.0.0/8, 192.168.0.0/16 } return; meta l4proto tcp redirect to :1"), proxied},
		{"redirect of one port", "iptables-nft" + redirect + "--dport 443", proxied},
		{"legacy redirect", "iptables-legacy" + redirect, proxied},
		{"DNAT to the node", natChain("tcp dport { 80, 443 } dnat to 192.0.2.1:3128"), proxied},
		{"legacy DNAT to the node", "iptables-legacy -w -t nat -A PREROUTING -p tcp --dport 80 -j DNAT --to 192.0.2.1:3128", proxied},
		{"DNAT to a loopback address", natChain("tcp dport 80 dnat to 127.0.0.2:3128"), proxied},
		{"DNAT by a map", natChain("dnat ip to tcp dport map { 80 : 192.0.2.1 . 3128 }"), proxied},
		{"DNAT of one destination", natChain("ip daddr 198.51.100.7 dnat to 192.0.2.1"), proxied},
		{"DNAT of a set", natChain("ip daddr { 198.51.100.7, 203.0.113.0/24 } dnat to 192.0.2.1"), proxied},
		{"DNAT of the node's network", "iptables-nft" + dnat + "192.0.2.1 -d 192.0.2.0/25", proxied},
		{"DNAT of an IPv6 network", "ip6tables-nft" + dnat + "fd01::1 -d 2001:db8::/32", proxied},
		{"legacy DNAT of a network that starts at the node", "ip a add 192.0.2.0/31 dev eth0; iptables-legacy" + dnat + "192.0.2.1 -d 192.0.2.0/31", proxied},
		{"set with another host", natChain("ip daddr { 192.0.2.1, 198.51.100.7 } dnat to 192.0.2.1"), proxied},
		{"interval between the node's IPs", natChain("ip daddr { 127.0.0.1, 192.0.2.1-203.0.113.1 } redirect"), proxied},
		{"all but the node's IPs", natChain("ip daddr != { 192.0.2.1, 203.0.113.1 } redirect"), proxied},
		{"node's IPs exempt", natChain("ip daddr { 192.0.2.1, 203.0.113.1 } return; redirect"), proxied},
		{"map with a catch-all", natChain("dnat to ip daddr map { 203.0.113.1 : 192.0.2.1, * : 192.0.2.1 }"), proxied},
		{"empty set", namedSet + natChain("ip daddr @s redirect"), proxied},
		{"set of the node's IPs", natChain("ip daddr { 192.0.2.1, 203.0.113.1 } tcp dport 80 redirect to :8080"), noAddress},
		{"intervals of the node's IPs", namedSet + "nft add element mine s '{ 192.0.2.1, 203.0.113.1 }'; " + natChain("ip daddr @s redirect"), noAddress},
		{"other hosts exempt", natChain("ip daddr != { 192.0.2.1, 203.0.113.1 } return; redirect"), noAddress},
		{"map of the node's ports", natChain("dnat ip to ip daddr . tcp dport map { 203.0.113.1 . 80 : 192.0.2.1 . 8080 }"), ""},
		{"port before the node's IP", natChain("dnat ip to tcp dport . ip daddr map { 80 . 192.0.2.1 : 192.0.2.1 . 8080 }"), ""},
		{"port before another host", natChain("tcp dport . ip daddr { 80 . 192.0.2.1, 81 . 198.51.100.7 } dnat to 192.0.2.1"), proxied},
		{"port before an interval", natChain("tcp dport . ip daddr { 80-90 . 192.0.2.1-192.0.2.9 } dnat to 192.0.2.1"), proxied},
		{"pod before another host", natChain("ip saddr . ip daddr { 10.244.1.127 . 198.51.100.7 } dnat to 192.0.2.1"), proxied},
		{"interface before another host", natChain("iifname . ip daddr { kith12345678 . 198.51.100.7 } dnat to 192.0.2.1"), proxied},
		{"DNAT of one port of a set of the node's IPs", natChain("ip daddr { 192.0.2.1, 203.0.113.1 } tcp dport 80 dnat to 192.0.2.1:8080"), ""},
		{"set with the loopback network", natChain("ip daddr { 127.0.0.0/8, 192.0.2.1 } tcp dport 80 dnat to 192.0.2.1:8080"), ""},
		{"interval beyond the loopback network", natChain("ip daddr { 127.0.0.0-128.0.0.9, 192.0.2.1 } dnat to 192.0.2.1"), proxied},
		{"the manual's port forward", "iptables-nft" + dnat + ":8080 --dport 80 -m addrtype --dst-type LOCAL", ""},
		{"legacy DNAT of a node's port", "ip6tables-legacy" + dnat + "fd01::1 -d fd01::1", ""},
		{"DNAT of the node's public IP", "iptables-nft" + dnat + "192.0.2.1 -d 203.0.113.1", ""},
		{"DNAT of a link-local service", "iptables-nft" + dnat + "192.0.2.1:8181 -d 169.254.0.9 -i kith+", ""},
		{"DNAT to Docker's resolver", "iptables-nft" + dnat + "127.0.0.11:4053 -d 192.0.2.254 --dport 53", ""},
		{"DNAT to an IPVS Service", "ip link add kube-ipvs0 type veth; ip a add 10.96.0.10/32 dev kube-ipvs0; iptables-nft" + dnat + "10.96.0.10", anyDestination},
		{"Service in iptables", "iptables -t nat -N KUBE-SERVICES; iptables -t nat -A PREROUTING -j KUBE-SERVICES; " +
			"iptables -t nat -A KUBE-SERVICES -d 10.96.0.1 -j DNAT --to 192.0.2.1", ""},
		{"Service in nftables", strings.Replace(natChain("ip daddr 10.96.0.1 dnat to 192.0.2.1"), "mine", "kube-proxy", 1), ""},
		{"map of ports", natChain("dnat ip to tcp dport map { 80 : 172.17.0.2 . 80 }"), anyDestination},
		{"redirect of a floating IP", "ip a add 192.0.2.200/32 dev eth0; iptables-nft" + redirect + "-d 192.0.2.200", noAddress},
		{"hostPorts", natChain("fib daddr type != local return; meta l4proto tcp dnat to 10.244.1.7 : tcp dport map { 81 : 32600 }; dnat ip to tcp dport map { 80 : 10.244.1.7 . 80 }"), ""},
		{"reserved ports", natChain("ip daddr { 192.0.2.1, 192.0.2.2 } udp dport 51820 dnat ip to ip daddr"), ""},
		{"reserved ports of a node that has the sample's IP", "nft 'table inet kith { chain reserved_prerouting { type nat hook prerouting priority -101; " +
			"ip daddr { 192.0.2.1, 11.0.0.1 } udp dport 51820 dnat ip to ip daddr; }; }'", ""},
		{"portmap in nftables", "nft 'table ip mine { chain hostports { tcp dport 80 dnat to 10.244.1.7:80; }; }'; " + natChain("fib daddr type local jump hostports"), ""},
		{"portmap in iptables", "iptables-nft -t nat -N CNI-DN; iptables-nft -t nat -A CNI-DN -p tcp --dport 80 -j DNAT --to 10.244.1.7:80; " +
			"iptables-nft -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j CNI-DN", ""},
		{"forward in another firewalld zone", "nft 'table ip mine { chain trusted {}; chain public { tcp dport 80 dnat to 192.0.2.9; tcp dport 81 redirect to :1; }; }'; " +
			natChain(`iifname "kith*" goto trusted; goto public`), ""},
		{"IPv6 redirect of a node's port", "ip6tables-nft" + redirect + "-m addrtype --dst-type LOCAL", noAddress},
		{"DNAT to another host", natChain("udp dport 53 dnat to 192.0.2.53"), anyDestination},
		{"DNAT of a node's port", natChain("fib daddr type local tcp dport 80 dnat to 192.0.2.1:8080"), ""},
		{"redirect of a node's port", natChain("ip daddr 192.0.2.1 tcp dport 80 redirect to :1; fib daddr type local tcp dport 81 redirect to :1"), noAddress},
		{"DNAT to a container", "iptables-legacy" + dnat + "172.17.0.2 --dport 443", anyDestination},
		{"DNAT of a node's port to a container", "iptables-legacy" + dnat + "172.17.0.2 --dport 443 -m addrtype --dst-type LOCAL", ""},
		{"redirect on the uplink", "iptables-nft" + redirect + "-i eth0", ""},
		{"legacy redirect of a node's port", "iptables-legacy" + redirect + "-m addrtype --dst-type LOCAL", noAddress},
		{"exempt interfaces", chain(`iifname "kith*" return; ` + proxy), ""},
		{"exempt range", chain("ip saddr { 10.0.0.0/8, 172.16.0.0/12 } accept; " + proxy), ""},
		{"other clients", chain("ip saddr 192.168.0.0/16 jump proxy; iifname { eth0, eth1 } jump proxy"), ""},
		{"map of other interfaces", chain("iifname vmap { eth0 : jump proxy }"), ""},
		{"node's own addresses", chain("fib daddr type local " + proxy), ""},
		{"legacy with exempt interfaces", legacy + "! -i kith+", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.name == "map with a catch-all" && kithtest.IsLinuxBefore(t, 5, 13) {
				t.Skip("NOT CHECKED here: catch-all elements require Linux 5.13")
			}
			if strings.Contains(tt.script, "legacy") {
				kithtest.RequireLegacyIPTables(t)
			}
			c := clusterOf(2)
			c.Egress.Objects = nil
			c.Exceptions.NodeTraffic.Addresses = nil // tunneled traffic to the node misses the uplink's port forwards
			c.Nodes[0].UnverifiedIPs = kithtest.Addrs("203.0.113.1")
			c.Nodes[0].SecondaryIPs = kithtest.Addrs("192.0.2.200")
			onNode(t, func() {
				shell(t, tt.script)
				switch tt.want {
				case "":
					expect(t, c)
				case proxied:
					expect(t, c, "error PodTrafficDiverted", tt.want)
				default:
					expect(t, c, "warning PodTrafficDiverted", tt.want)
				}
			})
		})
	}
}

func TestProxyDoesNotHideFaultyPortForward(t *testing.T) {
	const rule = "iptables -t nat -A PREROUTING -p tcp "
	onNode(t, func() {
		shell(t, rule+"--dport 80 -j REDIRECT --to-ports 3128; "+rule+"--dport 443 -j DNAT --to 172.17.0.2")
		found := expect(t, clusterOf(2), "transparent proxy", "any destination")
		if len(found) != 2 {
			t.Errorf("got %v, want one problem for each rule", found)
		}
	})
}

func TestRuleThatDropsWireGuardIsNamed(t *testing.T) {
	for _, chain := range []string{"INPUT", "OUTPUT"} {
		onNode(t, func() {
			// The node's own packets create a conntrack entry, so a tunnel works if only one end can open it.
			shell(t, "iptables -A "+chain+" -p udp --dport 51821 -m conntrack --ctstate NEW -j DROP")
			expect(t, clusterOf(2))
			shell(t, "iptables -A "+chain+" -p udp --dport 51821 -j DROP")
			expect(t, clusterOf(2), nodeWarning, "ip filter "+chain, "WireGuard's UDP port 51821")
		})
	}
}

func TestReversePathConflictIsAnErrorWithEgressGateways(t *testing.T) {
	n := clusterOf(2).Network
	n.Exceptions = compile.Exceptions{}
	onNode(t, func() {
		shell(t, closedChain("prerouting", "fib saddr . iif oif missing drop; accept"))
		for _, want := range []agentapi.Severity{agentapi.SeverityWarning, agentapi.SeverityError} {
			if got, err := new(ReversePathDetector).Search(n); err != nil || len(got) != 1 || got[0].Severity != want {
				t.Errorf("with the destinations %v: got %v and %v, want one %s", n.Egress.RoutedPrefixes, got, err, want)
			}
			n.Egress.RoutedPrefixes = kithtest.Prefixes("0.0.0.0/0")
		}
	})
}
