//go:build kernel

package firewall

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

// keepOnce returns a Reconciler for a dual-stack cluster that has scanned the rules once.
func (n *testNode) keepOnce() *Reconciler {
	n.Helper()
	k := n.newReconciler()
	n.Cleanup(func() { _ = k.notifications.Close() })
	k.SetPodCIDRs(kithtest.Prefixes("10.244.0.0/16", "fd00:244::/56"))
	must(n, k.reconcile())
	return k
}

func TestDefaultVerdictOfSeveralRulesKeepsPodsConnected(t *testing.T) {
	const byProtocol = "-A FORWARD -p tcp -j REJECT --reject-with tcp-reset; -A FORWARD -p udp -j REJECT; -A FORWARD -j REJECT"
	const logAndDrop = "-N log; -A log -j LOG; -A deny -j log; -A deny -j DROP"
	for name, rules := range map[string]string{
		"by protocol":      byProtocol,
		"in a chain":       "-N deny; -A FORWARD -j deny; " + strings.ReplaceAll(byProtocol, "FORWARD", "deny"),
		"with a log":       "-A FORWARD -p tcp -j REJECT; -A FORWARD -p udp -j REJECT; -A FORWARD -p icmp -j DROP; -A FORWARD -j LOG",
		"with SCTP":        "-A FORWARD -p tcp -j REJECT; -A FORWARD -p udp -j REJECT; -A FORWARD -p sctp -j REJECT; -A FORWARD -j REJECT",
		"new connections":  "-A FORWARD -m conntrack --ctstate NEW -j REJECT",
		"not established":  "-A FORWARD -m conntrack ! --ctstate ESTABLISHED,RELATED -j REJECT",
		"any port":         "-A FORWARD -p udp -m udp -j REJECT; -A FORWARD -p tcp -m tcp -j REJECT",
		"SYN":              "-A FORWARD -p udp -j REJECT; -A FORWARD -p tcp --syn -j REJECT",
		"no last rule":     "-N deny; -A FORWARD -j deny; -A deny -p tcp -j REJECT; -A deny -p udp -j REJECT",
		"nested chains":    "-N log; -N deny; -A FORWARD -j deny; -A deny -j log; -A log -j LOG; -A deny -j DROP",
		"policy ACCEPT":    ":FORWARD ACCEPT; -N deny; -A FORWARD -j deny; " + strings.ReplaceAll(byProtocol, "FORWARD", "deny"),
		"appended rule":    "-N deny; -A FORWARD -g deny; -A FORWARD -s 192.0.2.1 -j DROP; " + strings.ReplaceAll(byProtocol, "FORWARD", "deny"),
		"jump for UDP":     "-N deny; -A FORWARD -p udp -j deny; " + strings.ReplaceAll(byProtocol, "FORWARD", "deny"),
		"rate limit":       "-A FORWARD -m limit --limit 1000/s --limit-burst 1000 -j REJECT",
		"limit in a chain": "-N deny; -A FORWARD -j deny; -A deny -m limit --limit 1000/s --limit-burst 1000 -j REJECT",
		"nested, for UDP":  "-N deny; -A FORWARD -p udp -j deny; -A FORWARD -j deny; " + logAndDrop,
		"nested, ACCEPT":   ":FORWARD ACCEPT; -N deny; -A FORWARD -j deny; " + logAndDrop,
		"broadcasts":       "-N deny; -A FORWARD -j deny; -A deny -m pkttype --pkt-type broadcast -j DROP; -A deny -j REJECT",
		"appended accept":  "-A FORWARD -p tcp -j REJECT; -A FORWARD -p udp -j REJECT; -A FORWARD -i eth1 -j ACCEPT",
		"silent drops":     "-N deny; -A FORWARD -g deny; -A deny -m addrtype --src-type BROADCAST -j DROP; -A deny -s 224.0.0.0/4 -j DROP; -A deny -j REJECT",
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			k := l.newReconciler()
			defer k.notifications.Close()
			rule := "FORWARD -d " + podAddress(1) + " -j DROP"
			l.run(restore("iptables", "-A "+rule+"; "+rules))
			must(t, k.reconcile())
			l.expectReachable(false, "with the administrator's rule")
			l.run("iptables -D " + rule)
			must(t, k.reconcile())
			l.expectReachable(true, "with only a default verdict")
			l.expectNoChange(k)
		})
	}
}

func TestLastRuleThatSparesSomeConnectionsAppliesToPods(t *testing.T) {
	for _, rules := range []string{
		"-A FORWARD -p udp ! --dport 53 -j DROP",
		"-A FORWARD -p udp -m multiport ! --dports 53,123 -j DROP",
		"-A FORWARD ! -d 192.0.2.0/24 -j DROP",
		"-A FORWARD ! -o eth0 -j DROP",
		"-A FORWARD -i kith+ -j DROP",
		"-A FORWARD -m mark ! --mark 5 -j DROP",
		"-A FORWARD -m conntrack ! --ctstate DNAT -j DROP",
		"-A FORWARD -p udp -j DROP; -A FORWARD -i eth1 -j ACCEPT",
		"-N other; -A FORWARD -p udp -j DROP; -A FORWARD -j other",
		"-N mine; -A FORWARD -j mine; -A mine -p udp -j DROP",
		"-N mine; -A FORWARD -m conntrack --ctstate NEW -j mine; -A mine -p udp -j DROP",
		"-N mine; -A FORWARD -j mine; -A mine -d 192.0.2.1 -j RETURN; -A mine -j DROP",
		"-N mine; -A FORWARD -j mine; -A mine -d 192.0.2.1 -j ACCEPT; -A mine -j DROP",
		"-N mine; -A FORWARD -j mine; -A mine -d " + podAddress(1) + " -j DROP; -A mine -p tcp -j DROP",
	} {
		l := newTestNode(t)
		k := l.newReconciler()
		l.run(restore("iptables", rules))
		must(t, k.reconcile())
		l.expectReachable(false, "with "+rules)
		must(t, k.notifications.Close())
	}
}

func TestDropRuleInChainThatEndsInDropAppliesToPods(t *testing.T) {
	rule := "-d " + podAddress(1)
	for name, rules := range map[string]string{
		"policy DROP":   "-A mine " + rule + " -j DROP",
		"policy ACCEPT": ":FORWARD ACCEPT; -A mine " + rule + " -j DROP",
		"with replies":  "-A mine -m conntrack --ctstate ESTABLISHED -j ACCEPT; -A mine " + rule + " -j REJECT",
		"nested chain":  "-N inner; -A mine -j inner; -A inner " + rule + " -j DROP",
		"shared chain":  "-N deny; -A deny -j DROP; -A mine " + rule + " -j deny",
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			k := l.newReconciler()
			defer k.notifications.Close()
			l.run(restore("iptables", "-N mine; -A FORWARD -j mine; "+rules+"; -A mine -j DROP"))
			must(t, k.reconcile())
			l.expectReachable(false, "with the administrator's rule")
			l.expectNoChange(k)
			l.run("iptables -F mine; iptables -A mine -j DROP")
			must(t, k.reconcile())
			l.expectReachable(true, "with only a default verdict")
		})
	}
}

// TestShorewallDefaultsKeepPodsConnected uses the end of Shorewall 5.2's FORWARD chain.
func TestShorewallDefaultsKeepPodsConnected(t *testing.T) {
	const byProtocol = "-A reject -p 2 -j DROP; -A reject -p tcp -j REJECT --reject-with tcp-reset; -A reject -p udp -j REJECT; -A reject -j REJECT"
	for program, silentDrops := range map[string]string{
		"iptables":  "-A reject -m addrtype --src-type BROADCAST -j DROP; -A reject -s 224.0.0.0/4 -j DROP; ",
		"ip6tables": "-A reject -d 2001:db8:1:2:: -j DROP; -A reject -d 2001:db8:1:2:ffff:ffff:ffff:ff80/121 -j DROP; -A reject -s ff00::/8 -j DROP; ",
	} {
		l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
		l.run(restore(program, "-N reject; -A FORWARD -g reject; "+silentDrops+byProtocol))
		l.keepOnce()
		if got := l.run(program + " -S FORWARD 1"); !strings.Contains(got, "kith+") {
			t.Errorf("%s: got the first rule %q, want one of Kith's", program, got)
		}
	}
}

func TestDropRuleForSCTPPrecedesAcceptRules(t *testing.T) {
	rule := "-d " + podAddress(1) + " -p sctp -j DROP"
	for _, rules := range []string{
		"-N mine; -A FORWARD -j mine; -A mine " + rule + "; -A mine -j DROP",
		"-A FORWARD -p udp -j REJECT; -A FORWARD " + rule,
	} {
		l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
		l.run(restore("iptables", rules))
		l.keepOnce()
		if got := l.run("iptables -S FORWARD | tail -n 2"); strings.Count(got, "kith+") != 2 {
			t.Errorf("with %s: got the last rules %q, want Kith's", rules, got)
		}
	}
}

func TestPlacementDoesNotDependOnEarlierAcceptRules(t *testing.T) {
	const rule = "FORWARD -p udp -j DROP"
	l := newTestNode(t)
	l.run("iptables -P FORWARD DROP")
	k := l.keepOnce()
	l.run("iptables -I " + rule)
	must(t, k.reconcile())
	before := l.run("iptables -S FORWARD")
	l.run("iptables -F FORWARD; iptables -A " + rule)
	must(t, k.reconcile())
	if after := l.run("iptables -S FORWARD"); after != before {
		t.Errorf("got these rules after a reload:\n%swant those from before it:\n%s", after, before)
	}
}

func TestCheckForLocalDestinationIsNoDefaultVerdictOfInput(t *testing.T) {
	l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
	l.run(restore("iptables", ":INPUT DROP; -N not-local; -A not-local -m addrtype --dst-type LOCAL -j RETURN; -A not-local -j DROP; "+
		"-A INPUT -j not-local; -A INPUT -s 10.244.3.0/24 -j DROP"))
	k := l.newReconciler()
	defer k.notifications.Close()
	k.Options.TunnelPorts = []uint16{7947}
	must(t, k.reconcile())
	if got := l.run("iptables -S INPUT | tail -n 1"); !strings.Contains(got, "kith+") {
		t.Errorf("got the last rule %q, want Kith's", got)
	}
}

// TestScanOfLongBlockListIsCheap counts allocations, because the time of a scan depends on the machine's load.
func TestScanOfLongBlockListIsCheap(t *testing.T) {
	const length, maxAllocationsPerRule = 2000, 300
	rules := []string{"-N blocked", "-A FORWARD -j blocked"}
	for i := range length {
		rules = append(rules, fmt.Sprintf("-A blocked -s 11.%d.%d.1 -j DROP", i/250, i%250))
	}
	l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
	l.run(restore("iptables", strings.Join(rules, "; ")))
	k := l.keepOnce()
	if got := testing.AllocsPerRun(1, func() { must(t, k.reconcile()) }) / length; got > maxAllocationsPerRule {
		t.Errorf("got %.0f allocations per rule, want at most %d", got, maxAllocationsPerRule)
	}
}

// TestTunnelPortsPrecedeDefaultVerdictThatSilencesBroadcasts uses final chains that drop broadcasts without a log entry.
func TestTunnelPortsPrecedeDefaultVerdictThatSilencesBroadcasts(t *testing.T) {
	for name, rules := range map[string]string{
		"broadcast destination": "-A deny -m addrtype --dst-type BROADCAST -j DROP; -A deny -j LOG; -A deny -j DROP",
		"multicast destination": "-A deny -m addrtype --dst-type MULTICAST -j DROP; -A deny -j LOG; -A deny -j DROP",
		"broadcast source":      "-A deny -m addrtype --src-type BROADCAST -j DROP; -A deny -s 224.0.0.0/4 -j DROP; -A deny -j REJECT",
	} {
		t.Run(name, func(t *testing.T) {
			l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
			l.run(restore("iptables", ":INPUT DROP; -N deny; -A INPUT -j deny; "+rules))
			k := l.newReconciler()
			defer k.notifications.Close()
			k.Options.TunnelPorts = []uint16{7947}
			must(t, k.reconcile())
			if got := l.run("iptables -S INPUT 1"); !strings.Contains(got, "kith+") {
				t.Errorf("got the first rule %q, want Kith's", got)
			}
		})
	}
}

// TestJumpThatDropsNoNewConnectionKeepsDefaultVerdict appends a jump to a default verdict of two rules.
func TestJumpThatDropsNoNewConnectionKeepsDefaultVerdict(t *testing.T) {
	l := newTestNode(t)
	l.run(restore("iptables", "-N check; -A check -m conntrack --ctstate INVALID -j DROP; "+
		"-A FORWARD -p tcp -j REJECT; -A FORWARD -p udp -j REJECT; -A FORWARD -i eth1 -j check"))
	l.keepOnce()
	l.expectReachable(true, "with only a default verdict")
}

// TestTunnelPortsPrecedeDefaultVerdictThatTestsForLocalDestination uses final rules that drop every packet for the node.
func TestTunnelPortsPrecedeDefaultVerdictThatTestsForLocalDestination(t *testing.T) {
	const jump = "-N deny; -A INPUT -j deny; "
	for name, rules := range map[string]string{
		"silent drop of the others": jump + "-A deny -m addrtype ! --dst-type LOCAL -j DROP; -A deny -j LOG; -A deny -j REJECT",
		"reject of the local ones":  jump + "-A deny -m addrtype --dst-type LOCAL -j REJECT; -A deny -j DROP",
		"after rejects by protocol": "-A INPUT -p tcp -j REJECT; -A INPUT -p udp -j REJECT; -A INPUT -m addrtype --dst-type LOCAL -j REJECT",
	} {
		t.Run(name, func(t *testing.T) {
			l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
			l.run(restore("iptables", ":INPUT DROP; "+rules))
			k := l.newReconciler()
			defer k.notifications.Close()
			k.Options.TunnelPorts = []uint16{7947}
			must(t, k.reconcile())
			if got := l.run("iptables -S INPUT 1"); !strings.Contains(got, "kith+") {
				t.Errorf("got the first rule %q, want Kith's", got)
			}
		})
	}
}

func TestCheckForLocalSourceIsNoDefaultVerdictOfOutput(t *testing.T) {
	l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
	l.run(restore("iptables", ":OUTPUT DROP; -N spoofed; -A spoofed -m addrtype --src-type LOCAL -j RETURN; -A spoofed -j DROP; "+
		"-A OUTPUT -j spoofed; -A OUTPUT -d 10.244.3.0/24 -j DROP"))
	k := l.newReconciler()
	defer k.notifications.Close()
	k.Options.TunnelPorts = []uint16{7947}
	must(t, k.reconcile())
	if got := l.run("iptables -S OUTPUT | tail -n 1"); !strings.Contains(got, "kith+") {
		t.Errorf("got the last rule %q, want Kith's", got)
	}
}

// TestDropRuleForRareProtocolSurvivesInsertedUDPRule inserts a rule for all UDP above a rule that already applies to pods.
func TestDropRuleForRareProtocolSurvivesInsertedUDPRule(t *testing.T) {
	for _, protocol := range []string{"sctp", "gre"} {
		t.Run(protocol, func(t *testing.T) {
			l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
			l.run(restore("iptables", "-A FORWARD -p "+protocol+" -j DROP"))
			k := l.keepOnce()
			l.run("iptables -I FORWARD -p udp -j DROP")
			must(t, k.reconcile())
			got := l.run("iptables -S FORWARD")
			if before, _, _ := strings.Cut(got, "kith+"); !strings.Contains(before, "-p "+protocol) {
				t.Errorf("got these rules and the problems %q:\n%swant the rule for %s before Kith's", k.problemTexts(), got, protocol)
			}
		})
	}
}

// TestDropOfIGMPDoesNotSplitDefaultVerdict uses default verdicts that end in an unconditional rule, and that
// have a rule of their own for only one of TCP and UDP.
func TestDropOfIGMPDoesNotSplitDefaultVerdict(t *testing.T) {
	const reset = "-A CHAIN -p tcp -j REJECT --reject-with tcp-reset; "
	for _, tt := range []struct{ name, chain, rules string }{
		{"TCP and IGMP", "FORWARD", reset + "-A CHAIN -p igmp -j DROP; -A CHAIN -j LOG; -A CHAIN -j REJECT"},
		{"UDP and IGMP", "INPUT", "-A CHAIN -p udp -j REJECT; -A CHAIN -p igmp -j DROP; -A CHAIN -j LOG; -A CHAIN -j DROP"},
	} {
		for _, program := range []string{"iptables", "ip6tables"} {
			t.Run(tt.name+"/"+program, func(t *testing.T) {
				l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
				l.run(restore(program, strings.ReplaceAll(tt.rules, "CHAIN", tt.chain)))
				k := l.newReconciler()
				defer k.notifications.Close()
				k.Options.TunnelPorts = []uint16{7947}
				must(t, k.reconcile())
				if got := l.run(program + " -S " + tt.chain + " 1"); !strings.Contains(got, "kith+") {
					t.Errorf("got the first rule %q and the problems %q, want Kith's rule", got, k.problemTexts())
				}
			})
		}
	}
}
