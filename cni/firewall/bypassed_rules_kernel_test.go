//go:build kernel

package firewall

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func bypassedRules(k *Reconciler) (details []string) {
	for _, p := range k.Problems() {
		if p.Code == agentapi.CodeFirewallRuleBypassed {
			details = append(details, p.Detail)
		}
	}
	return details
}

// restore returns a command that adds rules, which are separated by semicolons, to a FORWARD chain with policy DROP.
func restore(program, rules string) string {
	return program + "-restore -n <<X\n*filter\n:FORWARD DROP\n" + strings.ReplaceAll(rules, "; ", "\n") + "\nCOMMIT\nX"
}

func TestBypassedDropRulesAreReported(t *testing.T) {
	chain := func(name string) string { return "-N " + name + "; -A FORWARD -j " + name + "; -A " + name + " " }
	drop := func(conditions ...string) string {
		return "-A FORWARD " + strings.Join(conditions, " -j DROP; -A FORWARD ") + " -j DROP"
	}
	const state = "-m conntrack --ctstate "
	for _, tt := range []struct {
		name, rules string
		count       int
		want        string
	}{
		{"external destination", "-A FORWARD -d 192.0.2.1 -j DROP", 1, "handle 2: see nft -a list chain ip filter FORWARD"},
		{"each rule", "-A FORWARD -s 10.244.1.0/24 -o eth1 -j REJECT; -A FORWARD -p tcp -m multiport --dports 25,465 -j DROP", 2, "handle 3"},
		{"DOCKER-USER", chain("DOCKER-USER") + "-i eth0 ! -s 192.0.2.0/24 -j DROP", 1, "ip filter DOCKER-USER"},
		{"allowlist", chain("mine") + "-s 192.0.2.1 -j RETURN; -A mine -j DROP", 1, "ip filter mine"},
		{"shared drop chain", "-N deny; -A deny -j DROP; -A FORWARD -s 192.0.2.1 -j deny; -A FORWARD -s 192.0.2.2 -g deny", 2, "ip filter FORWARD"},
		{"new connections", "-A FORWARD -i eth0 -m conntrack --ctstate NEW,INVALID -j DROP", 1, ""},
		{"Services", "-A FORWARD -m conntrack --ctstate DNAT -j DROP", 1, ""},
		{"marks and ICMP", "-A FORWARD -m mark --mark 5 -j DROP; -A FORWARD -p icmp -j DROP", 2, ""},
		{"rare protocols", drop("-p 4", "-p 41", "-p 112"), 3, ""},
		{"ICMP types", drop("-p icmp --icmp-type 13", "-p icmp --icmp-type redirect"), 2, ""},
		{"TCP flags", drop("-p tcp --tcp-flags SYN,FIN SYN,FIN", "-p tcp ! --syn "+state+"NEW"), 2, ""},
		{"other states", drop(state+"ESTABLISHED", state+"RELATED", state+"UNTRACKED"), 3, ""},
		{"fragments and address types", drop("-f", "-m addrtype --dst-type MULTICAST"), 2, ""},
		{"one port on libvirt's bridge", drop("-o virbr0 -p tcp --dport 22"), 1, ""},
		{"many rules", strings.Repeat("-A FORWARD -s 192.0.2.1 -j DROP; ", maxNamedRules+3), maxNamedRules, "and 3 more"},
		{name: "other traffic", rules: "-A FORWARD -i eth0 -o eth1 -j DROP; -N lan; -A FORWARD -s 192.0.2.1 -j lan; -A lan -d 192.0.2.2 -j DROP"},
		{name: "exempt pods", rules: "-A FORWARD ! -i kith+ ! -o kith+ -j DROP"},
		{name: "unreachable", rules: chain("mine") + "-j RETURN; -A mine -s 192.0.2.1 -j DROP; -A FORWARD -j REJECT; -A FORWARD -p tcp -j DROP"},
		{name: "Docker", rules: chain("DOCKER") + "! -i docker0 -o docker0 -j DROP; -A FORWARD -i docker0 -o docker0 -j DROP"},
		{name: "ufw", rules: chain("ufw-before-forward") + "-m conntrack --ctstate INVALID -j DROP; " + chain("ufw-reject-forward") + "-j REJECT"},
		{name: "kube-proxy", rules: chain("KUBE-SERVICES") + "-d 10.96.0.9 -j REJECT"},
		{name: "libvirt", rules: chain("LIBVIRT_FWI") + "-o br7 -j REJECT; -A FORWARD -o virbr0 -j REJECT; -A FORWARD -i virbr0 -j REJECT"},
		{name: "accepted protocol", rules: "-A FORWARD -p 51 -j ACCEPT; -A FORWARD -p 51 -d 192.0.2.1 -j DROP"},
		{name: "fail2ban", rules: "-N f2b-sshd; -A INPUT -p tcp --dport 22 -j f2b-sshd; -A f2b-sshd -s 192.0.2.1 -j REJECT"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
			l.run(restore("iptables", tt.rules))
			k := l.newReconciler()
			defer k.notifications.Close()
			k.SetPodCIDRs([]netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")})
			k.Options.HonorForwardRules = false
			must(t, k.reconcile())
			if got := bypassedRules(k); len(got) != tt.count || !strings.Contains(strings.Join(got, "\n"), tt.want) {
				t.Errorf("got %q, want %d rules and the text %q", got, tt.count, tt.want)
			}
			k.Options.HonorForwardRules = true
			must(t, k.reconcile())
			if got := bypassedRules(k); len(got) > 0 {
				t.Errorf("with HonorForwardRules: got %q, want no bypassed rule", got)
			}
		})
	}
}

// TestDropRuleKeepsApplyingWhenForwardStartsToDropByDefault starts each neighbor after the administrator's rule is in
// place.
func TestDropRuleKeepsApplyingWhenForwardStartsToDropByDefault(t *testing.T) {
	// With its iptables backend, firewalld rejects in the chain of the default zone. Kith's interfaces are in the zone
	// trusted.
	const firewalldRules = `iptables -N FORWARD_ZONES; iptables -N FWD_public; iptables -A FWD_public -j REJECT
		iptables -A FORWARD_ZONES -i kith+ -j ACCEPT; iptables -A FORWARD_ZONES -g FWD_public
		iptables -A FORWARD -j FORWARD_ZONES; iptables -A FORWARD -j REJECT`
	const dockerIsolation = "; iptables -A DOCKER-FORWARD ! -i docker0 -o docker0 -j DROP"
	const ufwInvalid = "; iptables -A ufw-before-forward -m conntrack --ctstate INVALID -j DROP"
	for name, neighbor := range map[string]string{
		"policy": "iptables -P FORWARD DROP", "Docker": dockerRules + dockerIsolation, "ufw": ufwRules + ufwInvalid, "firewalld": firewalldRules,
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			k := l.newReconciler()
			defer k.notifications.Close()
			rule := "FORWARD -d " + podAddress(1) + " -j DROP"
			l.run("iptables -A " + rule + "; " + neighbor)
			must(t, k.reconcile())
			l.expectReachable(false, "with the rule")
			l.run("iptables -D " + rule)
			must(t, k.reconcile())
			l.expectReachable(true, "without the rule")
			if got := k.problemTexts(); len(got) > 0 {
				t.Errorf("got the problems %q, want none", got)
			}
		})
	}
}

func TestHonorForwardRulesAppliesDropRulesToPods(t *testing.T) {
	for name, tt := range map[string]struct{ defaults, chain string }{
		"policy":           {"iptables -P FORWARD DROP", "FORWARD"},
		"Docker":           {dockerRules, "DOCKER-USER"},
		"ufw that rejects": {ufwRules + "; iptables -A ufw-reject-forward -j REJECT", "ufw-before-forward"},
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			k := l.newReconciler()
			defer k.notifications.Close()
			rule := tt.chain + " -d " + podAddress(1) + " -j DROP"
			for _, step := range []struct {
				command          string
				honor, reachable bool
			}{
				{tt.defaults, true, true},
				{"iptables -A " + rule, true, false},
				{": option off", false, true},
				{": option on", true, false},
				{"iptables -D " + rule, true, true},
			} {
				l.run(step.command)
				k.Options.HonorForwardRules = step.honor
				must(t, k.reconcile())
				l.expectReachable(step.reachable, "after "+step.command)
				l.expectNoChange(k)
			}
		})
	}
}

// expectNoChange checks that k accepts the current rules, also in the encoding of iptables-restore.
func (n *testNode) expectNoChange(k *Reconciler) {
	n.Helper()
	const list = "nft -a list ruleset | grep -o 'handle.*'"
	before := n.run("iptables-save | iptables-restore; " + list)
	must(n, k.reconcile())
	if after := n.run(list); after != before {
		n.Errorf("got the handles\n%s\nwant\n%s", after, before)
	}
}

func TestTunnelPortsAreAcceptedAfterAdminRules(t *testing.T) {
	for _, program := range []string{"iptables", "ip6tables"} {
		l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
		l.run(restore(program, ":OUTPUT DROP; -A INPUT -i kith1 -j DROP; -A INPUT -j DROP"))
		k := l.newReconciler()
		for _, ports := range [][]uint16{{1, 2}, {7948}} {
			k.Options.TunnelPorts = ports
			must(t, k.reconcile())
			l.expectNoChange(k)
		}
		const accept = ` kith+ -p udp -m udp --dport 7948 -m comment --comment "kith: UDP port 7948 inside the tunnel" -j ACCEPT` + "\n"
		const want = "-A INPUT -i kith1 -j DROP\n-A INPUT -i" + accept + "-A INPUT -j DROP\n-A OUTPUT -o" + accept
		if got := l.run(program + " -S | grep '^-A [IO]'"); got != want {
			t.Errorf("%s: got\n%swant\n%s", program, got, want)
		}
		must(t, k.notifications.Close())
	}
}
