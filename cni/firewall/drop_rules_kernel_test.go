//go:build kernel

package firewall

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

// TestRulesThatDropPodTrafficAreReported checks that another firewall's rule that drops some pod traffic is reported in
// any chain. Rules that may apply only to other traffic, and the default rules of common firewalls, are not reported.
func TestRulesThatDropPodTrafficAreReported(t *testing.T) {
	forwardChain := func(rules string) string {
		return "nft -f - <<X\ntable inet mine {\nset ports { type inet_service; elements = { 25 }; }\nchain more { }\nchain f { type filter hook forward priority 0; " + rules + "; }\n}\nX"
	}
	for _, tt := range []struct{ name, commands, want string }{
		{"to a pod", forwardChain("ip daddr 10.244.1.6 drop"), "in the rule with handle 4: see nft -a list chain inet mine f"},
		{"from a network", forwardChain("ip saddr 10.244.1.0/25 tcp dport 80 counter reject"), "handle 4"},
		{"IPv6", forwardChain("ip6 daddr fd00:244::/64 drop"), "handle 4"},
		{"a port", forwardChain("ct state established,related accept; udp dport 53 drop"), "handle 5"},
		{"ports of a set", forwardChain("tcp dport @ports drop"), "handle 4"},
		{"an interface", forwardChain(`iifname "kith*" tcp dport 80 drop`), "handle 4"},
		{"in another chain", forwardChain("jump more") + "\nnft add rule inet mine more ip saddr 10.244.1.5 drop", "inet mine more"},
		{"at another hook", "nft add table ip raw; nft 'add chain ip raw p { type filter hook prerouting priority -300; }'; nft add rule ip raw p ip daddr 10.244.1.6 drop", "ip raw p"},
		{"by iptables", "iptables -A FORWARD -d 10.244.1.6 -p tcp --dport 80 -j DROP", "ip filter FORWARD"},
		{"chain that is named like Docker's", "iptables -N DOCKER_X; iptables -A FORWARD -j DOCKER_X; iptables -A DOCKER_X -d 10.244.1.6 -j DROP", "DOCKER_X"},
		{"non-pod addresses", forwardChain("ip daddr 192.0.2.0/24 drop; ip6 saddr fd01::/64 drop"), ""},
		{"another interface", forwardChain("iifname docker0 drop; iif lo drop"), ""},
		{"all but another interface", forwardChain("oifname != docker0 tcp dport 80 drop"), "handle 4"},
		{"a set with the pod range", forwardChain("ip daddr { 10.0.0.0/8, 192.168.0.0/16 } tcp dport 80 drop"), "inet mine f"},
		{"a range of IPs", forwardChain("ip daddr 10.244.1.6-10.244.1.9 drop"), "handle 4"},
		{"a set of single pods", forwardChain("ip daddr { 10.244.1.6, 10.244.1.9 } drop"), ""},
		{"a tunnel protocol", forwardChain("ip protocol gre drop"), "handle 4"},
		{"a rare protocol", forwardChain("meta l4proto 41 drop"), "handle 4"},
		{"after a load balancer", forwardChain("ct mark set numgen inc mod 2; udp dport 53 drop"), "handle 5"},
		{"a mark", forwardChain("meta mark 5 drop"), ""},
		{"invalid conntrack state", forwardChain("ct state invalid drop"), ""},
		{"malformed packets", forwardChain("tcp flags & (fin|syn) == (fin|syn) drop; icmp type redirect drop") + "\niptables -A FORWARD -p tcp --tcp-flags ALL NONE -j DROP", ""},
		{"rate-limited drop", forwardChain("tcp dport 80 limit rate over 10/second drop"), ""},
		{"after a rule that accepts pods", forwardChain(`iifname "kith*" accept; tcp dport 80 drop`), ""},
		{"unreachable chain", forwardChain("accept") + "\nnft add rule inet mine more ip saddr 10.244.1.5 drop", ""},
		{"input hook", "nft add table inet x; nft 'add chain inet x i { type filter hook input priority 0; }'; nft add rule inet x i tcp dport 80 drop", ""},
		{"Docker", dockerRules + "\niptables -A DOCKER-FORWARD ! -i docker0 -o docker0 -j DROP", ""},
		{"ufw", ufwRules + "\niptables -A ufw-reject-forward -j REJECT; iptables -A ufw-before-forward -m conntrack --ctstate INVALID -j DROP", ""},
		{"kube-proxy", "iptables -N KUBE-FORWARD; iptables -A FORWARD -j KUBE-FORWARD; iptables -A KUBE-FORWARD -d 10.244.1.6 -p tcp --dport 80 -j REJECT", ""},
		{"firewalld", `nft -f - <<X
table inet firewalld {
	chain mangle_PREROUTING { type filter hook prerouting priority -140; icmpv6 type { nd-router-advert, nd-neighbor-solicit } accept; meta nfproto ipv6 fib saddr . mark . iif oif missing drop; }
	chain trusted { accept; }
	chain public { meta l4proto { icmp, ipv6-icmp } accept; reject with icmpx admin-prohibited; }
	chain zones { ip saddr 10.244.0.0/16 goto trusted; goto public; }
	chain filter_FORWARD { type filter hook forward priority 10; ct state { established, related } accept; ct status dnat accept; iifname lo accept; ct state invalid drop; ip6 daddr { ::/96, 2002:a00::/24 } reject with icmpv6 addr-unreachable; jump zones; reject with icmpx admin-prohibited; }
}
X`, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
			l.run(tt.commands)
			k := l.newReconciler()
			defer k.notifications.Close()
			k.SetPodCIDRs([]netip.Prefix{netip.MustParsePrefix("10.244.0.0/16"), netip.MustParsePrefix("fd00:244::/56")})
			must(t, k.reconcile())
			got := strings.Join(k.problemTexts(), "\n")
			if tt.want == "" && got != "" || !strings.Contains(got, tt.want) {
				t.Errorf("problems %q, want %q\n%s", got, tt.want, l.run("nft -a list ruleset"))
			}
		})
	}
}

// TestExpressionsUnknownToLibraryAreNotSkipped checks two rules that google/nftables v0.3.0 misreads. The library omits
// an rt expression, so the comparison after it seems to apply to the preceding port. It also fails on a ct expression
// with a direction, which would hide all other rules of the chain.
func TestExpressionsUnknownToLibraryAreNotSkipped(t *testing.T) {
	for _, tt := range []struct{ name, rules, want string }{
		{"omitted expression", "tcp dport 80 rt mtu 1400 drop", ""},
		{"undecodable expression", "ct original ip saddr 192.0.2.1 drop; udp dport 53 drop", "handle 3"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
			l.run("nft -f - <<X\ntable inet mine {\nchain f { type filter hook forward priority 0; " + tt.rules + "; }\n}\nX")
			k := l.newReconciler()
			defer k.notifications.Close()
			k.SetPodCIDRs(kithtest.Prefixes("10.244.0.0/16"))
			must(t, k.reconcile())
			got := strings.Join(k.problemTexts(), "\n")
			if tt.want == "" && got != "" || !strings.Contains(got, tt.want) {
				t.Errorf("got problems %q, want %q\n%s", got, tt.want, l.run("nft -a list ruleset"))
			}
		})
	}
}

func TestRulesAreReportedWithoutSetNetworks(t *testing.T) {
	for program, network := range map[string]string{"iptables": "10.0.0.0/8", "ip6tables": "fd00::/8"} {
		l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
		l.run(restore(program, "-A FORWARD -i kith+ -p udp -j DROP"))
		l.run(program + " -t raw -A PREROUTING -s " + network + " -j DROP; " + program + " -t mangle -A FORWARD -i kith+ -p tcp -j DROP")
		k := l.newReconciler()
		defer k.notifications.Close()
		must(t, k.reconcile())
		got := k.problemTexts()
		if len(got) != 2 || !strings.Contains(got[0], "mangle FORWARD") || !strings.Contains(got[1], "filter FORWARD") {
			t.Errorf("%s: got %q, want the rules of the filter and mangle tables", program, got)
		}
		k.SetPodCIDRs(nil)
		must(t, k.reconcile())
		if got := k.problemTexts(); len(got) > 0 {
			t.Errorf("%s: got %q without pod CIDRs, want no problem", program, got)
		}
	}
}
