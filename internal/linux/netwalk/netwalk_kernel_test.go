//go:build kernel

package netwalk

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func runShell(t *testing.T, ns netns.NsHandle, script string) {
	t.Helper()
	kithtest.InNamespace(t, ns, func() {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
	})
}

// newRoutedTopology connects a client (10.0.1.2) and a server (10.0.2.2) to a router's interfaces r1 and r2. The router
// and the server listen on port 80.
func newRoutedTopology(t *testing.T) (client, router netns.NsHandle) {
	client, router = kithtest.NewNamespace(t), kithtest.NewNamespace(t)
	server := kithtest.NewNamespace(t)
	const sysctls = "cd /proc/sys/net; echo 0 >ipv6/conf/default/accept_dad; echo 0 >ipv4/conf/all/rp_filter; echo 0 >ipv4/conf/default/rp_filter\n"
	for i, host := range []netns.NsHandle{client, server} {
		runShell(t, router, sysctls+fmt.Sprintf(`echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding; ip -b - <<END
link set lo up
link add r%[1]d up type veth peer name eth0 netns /proc/%[2]d/fd/%[3]d
address add 10.0.%[1]d.1/24 dev r%[1]d
address add fd00:%[1]d::1/64 dev r%[1]d nodad
END`, i+1, os.Getpid(), int(host)))
		runShell(t, host, fmt.Sprintf(`ip -b - <<END
link set eth0 up
address add 10.0.%[1]d.2/24 dev eth0
address add fd00:%[1]d::2/64 dev eth0 nodad
route add default via 10.0.%[1]d.1
route add default via fd00:%[1]d::1
END`, i+1))
	}
	for _, ns := range []netns.NsHandle{router, server} {
		kithtest.InNamespace(t, ns, func() {
			l, err := net.Listen("tcp", ":80")
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = l.Close() })
		})
	}
	return client, router
}

func nftChainScript(kind, hook string, priority int, rules string) string {
	return fmt.Sprintf("nft 'table inet other { chain %[2]s_%[1]s { type %[1]s hook %[2]s priority %[3]d; %[4]s; }; }'\n", kind, hook, priority, rules)
}

func forwardChainScript(rules string) string { return nftChainScript("filter", "forward", 0, rules) }

type walkCase struct {
	name, setupScript string
	dialed, target    string // destination before and after DNAT; both default to port 80 of the server
	fromRouter        bool
	want              agentapi.CheckResult
	wantDetail        string
}

func walkCases() []walkCase {
	const (
		passed, failed, unknown, diverted = agentapi.CheckPassed, agentapi.CheckFailed, agentapi.CheckUnknown, agentapi.CheckDiverted

		service, router, server6 = "10.96.0.1:81", "10.0.1.1:80", "[fd00:2::2]:80"
		vpnRouteScript           = "ip link add vpn0 up type bridge; ip rule add pref 5270 table 52; ip route add table 52 dev vpn0 "
		dnatToServerRule         = "tcp dport 81 dnat ip to 10.0.2.2:80"
	)
	dnat := nftChainScript("nat", "prerouting", -100, dnatToServerRule)
	return []walkCase{
		{name: "no rules", want: passed, wantDetail: "route (dev r2) and return route (dev r1)"},
		{name: "Service on a port of Kith", dialed: "10.0.1.1:81", want: failed, wantDetail: "Kith uses port 81", setupScript: dnat +
			"nft 'table inet kith { chain reserved_prerouting { type nat hook prerouting priority -190; tcp dport 81 dnat ip to ip daddr; }; }'"},
		{name: "Kith's refusal of unassigned IPs", want: passed, setupScript: "nft 'table inet kith { chain reserved_prerouting { " +
			"type nat hook prerouting priority -190; fib daddr oif 0 fib daddr type != local reject with tcp reset; }; }'"},
		{name: "VPN table", setupScript: vpnRouteScript + "10.0.2.0/24", want: failed, wantDetail: "dev vpn0 table 52 by ip rule 5270 instead of r2"},
		{name: "VPN route captures replies", setupScript: vpnRouteScript + "10.0.1.0/24", want: failed, wantDetail: "instead of r1"},
		{name: "blackhole", setupScript: "ip route add blackhole 10.0.2.2", want: failed, wantDetail: "blackhole"},
		{name: "routing rule matches the port", setupScript: "ip rule add ipproto tcp dport 80 prohibit", want: failed, wantDetail: "prohibit"},
		{name: "routing rule matches the mark", setupScript: nftChainScript("filter", "prerouting", -150, "meta mark set 7") + "ip rule add fwmark 7 prohibit", want: failed, wantDetail: "mark 0x7"},
		{name: "no forwarding", setupScript: "echo 0 >/proc/sys/net/ipv4/conf/r2/forwarding", want: failed, wantDetail: "r2/forwarding is 0"},
		{name: "no IPv6 forwarding", setupScript: "echo 0 >/proc/sys/net/ipv6/conf/all/forwarding", target: server6, want: failed, wantDetail: "forwarding is 0"},
		{name: "interface down", setupScript: "ip link set r1 down", want: failed, wantDetail: "r1 is down"},
		{name: "drop policy", setupScript: forwardChainScript("policy drop"), want: failed, wantDetail: "inet other forward_filter has policy drop"},
		{name: "dormant table", setupScript: forwardChainScript("drop") + "nft 'add table inet other { flags dormant; }'", want: passed},
		{name: "stateless", setupScript: forwardChainScript("policy drop; tcp dport 80 accept"), want: failed, wantDetail: "the reply"},
		{name: "stateful", setupScript: forwardChainScript(`policy drop; ct state vmap { established: accept, invalid: drop }; iifname "r*" tcp dport { 22, 80 } accept`), want: passed},
		{name: "drop rules that almost match", setupScript: forwardChainScript("tcp dport { 70-79, 81-90 } drop; udp dport 80 drop; ip saddr != 10.0.0.0/22 drop; meta length > 1300 drop"), want: passed},
		{name: "interval", setupScript: forwardChainScript("tcp dport { 1-9, 70-80 } reject"), want: failed, wantDetail: "nft -a list chain inet other forward_filter"},
		{name: "concatenation", setupScript: forwardChainScript("ip daddr . tcp dport { 10.0.2.0/24 . 70-90 } drop"), want: failed},
		{name: "catch-all", setupScript: forwardChainScript("tcp dport vmap { 22: accept, *: drop }"), want: failed},
		{name: "IPv6 drop", setupScript: forwardChainScript("ip6 daddr fd00:2::/64 tcp dport != 1-79 drop"), target: server6, want: failed},
		{name: "IPv6 reverse path", setupScript: nftChainScript("filter", "prerouting", 0, "ip protocol tcp drop; tcp dport 80 fib saddr . iif oif missing drop"), target: server6, want: passed},
		{name: "netdev", setupScript: "nft 'table netdev n { chain c { type filter hook ingress device r2 priority 0; tcp sport 80 drop; }; }'", want: failed, wantDetail: "the reply"},
		{name: "rate limit", setupScript: forwardChainScript("limit rate over 5/second drop"), want: unknown, wantDetail: "cannot evaluate"},
		{name: "rate limit without a drop", setupScript: forwardChainScript("limit rate 5/second counter; limit rate 5/second accept"), want: passed},
		{name: "input", setupScript: nftChainScript("filter", "input", 0, "tcp dport 80 drop"), target: router, want: failed},
		{name: "forward chain ignores local traffic", setupScript: forwardChainScript("drop"), target: router, want: passed, wantDetail: "route (local)"},
		{name: "loopback", setupScript: nftChainScript("filter", "input", 0, "policy drop; iif lo accept"), fromRouter: true, target: router, want: passed},
		{name: "output", setupScript: nftChainScript("filter", "output", 0, "oifname r2 drop"), fromRouter: true, want: failed},
		{name: "DNAT", setupScript: dnat + forwardChainScript("policy drop; tcp dport 81 drop; ct status dnat ct original ip daddr 10.96.0.1 accept"), dialed: service, want: passed, wantDetail: "DNAT from"},
		{name: "local DNAT", setupScript: nftChainScript("nat", "output", -100, "fib daddr type local "+dnatToServerRule), fromRouter: true, dialed: "10.0.1.1:81", want: passed},
		{name: "drop rule before DNAT", setupScript: dnat + nftChainScript("filter", "prerouting", -300, "tcp dport 81 drop"), dialed: service, want: failed},
		{name: "missing DNAT", dialed: service, want: failed, wantDetail: "no NAT rule"},
		{name: "unexpected DNAT", setupScript: dnat, target: "10.0.2.2:81", want: diverted},
		{name: "load balancer", setupScript: nftChainScript("nat", "prerouting", -100, "dnat ip to numgen random mod 2 map { 0: 10.0.2.1, 1: 10.0.2.2 }"), dialed: "10.96.0.1:80", want: passed},
		{name: "uncertain DNAT to another endpoint", setupScript: nftChainScript("nat", "prerouting", -100, "limit rate 5/second "+dnatToServerRule), dialed: service, target: "10.0.2.3:80", want: unknown},
		{name: "iptables DNAT", setupScript: `iptables-nft -t nat -N PORTS
iptables-nft -t nat -A PREROUTING -m addrtype --dst-type LOCAL -p tcp -m multiport --dports 1:5,81 -m comment --comment x -j PORTS
iptables-nft -t nat -A PORTS -j MARK --or-mark 0x4000
iptables-nft -t nat -A PORTS -p tcp -m statistic --mode random --probability 0.5 -j DNAT --to 10.0.2.1:80
iptables-nft -t nat -A PORTS -p tcp -j DNAT --to 10.0.2.2:80
iptables-nft -A FORWARD -m conntrack ! --ctstate DNAT -j DROP
iptables-nft -A FORWARD -m conntrack --ctstate NEW -m mark ! --mark 0x4000/0x4000 -j DROP`, dialed: "10.0.1.1:81", want: passed},
		{name: "iptables reject", setupScript: "iptables-nft -A FORWARD -p tcp --syn --dport 80 -m state --state NEW -j REJECT", want: failed, wantDetail: "ip filter FORWARD"},
		{name: "proxy", setupScript: "iptables-nft -t nat -A PREROUTING -p tcp -j REDIRECT --to-ports 15001", want: diverted},
		{name: "queue", setupScript: "iptables-nft -A FORWARD -j NFQUEUE", want: unknown, wantDetail: "NFQUEUE"},
	}
}

// TestPredictedOutcomeMatchesRealConnection compares each prediction for a router with a real TCP connection.
func TestPredictedOutcomeMatchesRealConnection(t *testing.T) {
	for _, tt := range walkCases() {
		t.Run(tt.name, tt.run)
	}
}

func TestPredictionForIptablesLegacyMatchesRealConnection(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	const passed, failed, server6 = agentapi.CheckPassed, agentapi.CheckFailed, "[fd00:2::2]:80"
	const dropPolicy = "iptables-legacy -w -P FORWARD DROP\n"
	cases := []walkCase{
		{name: "other hook", setupScript: "iptables-legacy -w -A INPUT -j DROP", want: passed},
		{name: "other family", setupScript: dropPolicy, target: server6, want: passed},
		{name: "rule", setupScript: "ip6tables-legacy -w -A FORWARD -p tcp -j DROP", target: server6, want: failed, wantDetail: "`ip6tables-legacy -t filter -nvL FORWARD --line-numbers`"},
		{name: "policy", setupScript: dropPolicy, want: failed, wantDetail: "iptables-legacy chain FORWARD in table filter has policy drop"},
		{name: "accepted interfaces", setupScript: dropPolicy + "iptables-legacy -w -A FORWARD -i r+ -j ACCEPT", want: passed},
		{name: "stateless", setupScript: dropPolicy + "iptables-legacy -w -A FORWARD -i r1 -j ACCEPT", want: failed, wantDetail: "the reply"},
		{name: "nftables drops", setupScript: forwardChainScript("drop") + "iptables-legacy -w -A FORWARD -j ACCEPT", want: failed, wantDetail: "inet other"},
		{name: "rate limit", setupScript: "iptables-legacy -w -A FORWARD -m limit --limit 5/s -j DROP", want: agentapi.CheckUnknown, wantDetail: "depending on"},
	}
	for _, tt := range walkCases() {
		if strings.HasPrefix(tt.setupScript, "iptables-nft") {
			tt.setupScript, tt.wantDetail = strings.ReplaceAll(tt.setupScript, "iptables-nft", "iptables-legacy -w"), ""
			cases = append(cases, tt)
		}
	}
	for _, tt := range cases {
		t.Run(tt.name, tt.run)
	}
}

func (w walkCase) run(t *testing.T) {
	if w.name == "catch-all" && kithtest.IsLinuxBefore(t, 5, 13) {
		t.Skip("NOT CHECKED here: catch-all elements require Linux 5.13")
	}
	t.Parallel()
	client, router := newRoutedTopology(t)
	runShell(t, router, w.setupScript)
	target := cmp.Or(w.target, "10.0.2.2:80")
	c := Connection{
		Protocol: unix.IPPROTO_TCP, Source: netip.MustParseAddr("10.0.1.2"),
		Dialed: netip.MustParseAddrPort(cmp.Or(w.dialed, target)), Target: netip.MustParseAddrPort(target),
		Client: Side{Interfaces: []string{"r1"}}, Server: Side{Interfaces: []string{"r2"}},
	}
	if c.Target.Addr().Is6() {
		c.Source = netip.MustParseAddr("fd00:1::2")
	}
	if strings.HasPrefix(target, "10.0.1.1") {
		c.Server = Side{Local: true}
	}
	if w.fromRouter {
		c.Client, client = Side{Local: true}, router
	}
	var checks []agentapi.Check
	kithtest.InNamespace(t, router, func() { checks = Walk(c) })
	if checks[len(checks)-1].Result != w.want || !strings.Contains(fmt.Sprint(checks), w.wantDetail) {
		t.Errorf("got %v, want %s with %q", checks, w.want, w.wantDetail)
	}
	timeout, definite := map[agentapi.CheckResult]time.Duration{agentapi.CheckPassed: 20 * time.Second, agentapi.CheckFailed: 150 * time.Millisecond}[w.want]
	if !definite {
		return
	}
	kithtest.InNamespace(t, client, func() {
		conn, err := net.DialTimeout("tcp", c.Dialed.String(), timeout)
		if (err == nil) != (w.want == agentapi.CheckPassed) {
			t.Errorf("predicted %s, but the connection returned %v", w.want, err)
		}
		if err == nil {
			_ = conn.Close()
		}
	})
}
