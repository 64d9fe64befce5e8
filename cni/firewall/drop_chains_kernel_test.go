//go:build kernel

package firewall

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestChainThatDropsUDPBetweenPodsIsReported(t *testing.T) {
	for _, rules := range []string{
		"-A FORWARD -p udp --dport 53 -j mine; -A mine -d 192.0.2.53 -j ACCEPT; -A mine -j DROP",
		"-A FORWARD -p udp -j mine; -A mine -d 192.0.2.53 -j DROP; -A mine -j REJECT",
		"-A FORWARD -j mine; -A mine -p tcp -j ACCEPT; -A mine -j DROP",
	} {
		l := &testNode{TB: t, node: kithtest.NewNamespace(t)}
		l.run(restore("iptables", "-N mine; "+rules))
		got := l.keepOnce().Problems()
		if len(got) != 1 || got[0].Code != agentapi.CodeFirewallDropsPodTraffic || !strings.Contains(got[0].Detail, "filter mine") {
			t.Errorf("with %s: got %q, want one FirewallDropsPodTraffic for the chain", rules, got)
		}
	}
}

// TestChainThatLetsPodsReturnIsNotReported uses chains whose last rule drops only what an earlier rule did not exempt.
func TestChainThatLetsPodsReturnIsNotReported(t *testing.T) {
	for name, exemption := range map[string]string{
		"rate limit":    "-m limit --limit 1000/s --limit-burst 1000 -j RETURN", // as in FireHOL's flood protection
		"hashlimit":     "-m hashlimit --hashlimit-upto 1000/s --hashlimit-name flood -j RETURN",
		"address range": "-m iprange --src-range 10.0.0.0-10.255.255.255 -j RETURN",
		"mark":          "-m mark ! --mark 5 -j RETURN",
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			l.run(restore("iptables", ":FORWARD ACCEPT; -N mine; -A FORWARD -m conntrack --ctstate NEW -j mine; -A mine "+exemption+"; -A mine -j DROP"))
			k := l.keepOnce()
			l.expectReachable(true, "with the exemption")
			if got := k.problemTexts(); len(got) > 0 {
				t.Errorf("got %q, want no problem", got)
			}
		})
	}
}

// TestCutOffAfterUncertainRuleIsReported puts a rule that does not exempt pods before the last rule of a chain.
func TestCutOffAfterUncertainRuleIsReported(t *testing.T) {
	const allowList = "-A FORWARD -j mine; -A mine -d 192.0.2.1 -j ACCEPT; "
	for name, rules := range map[string]string{
		"limited jump to a log": "-N log; -A log -j LOG; " + allowList + "-A mine -m limit --limit 5/min -j log",
		"mark in FORWARD":       "-A FORWARD -m mark --mark 0x20000/0x20000 -j ACCEPT; " + allowList + "-A mine -j LOG",
		"bridges in FORWARD":    "-A FORWARD -m physdev --physdev-is-bridged -j ACCEPT; " + allowList + "-A mine -j LOG",
		"IPsec in FORWARD":      "-A FORWARD -m policy --dir in --pol ipsec -j ACCEPT; " + allowList + "-A mine -j LOG",
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			l.run(restore("iptables", "-N mine; "+rules+"; -A mine -j DROP"))
			k := l.keepOnce()
			l.expectReachable(false, "with the chain")
			if got := k.problemTexts(); !strings.Contains(strings.Join(got, "\n"), "filter mine") {
				t.Errorf("got %q, want a problem for the chain", got)
			}
		})
	}
}

func TestDropRuleAfterChainThatAcceptsPodsIsNotReported(t *testing.T) {
	l := newTestNode(t)
	l.run(restore("iptables", "-N allow; -A FORWARD -j allow; -A FORWARD -d 10.0.0.0/8 -j DROP; "+
		"-A allow -m mark --mark 5 -j ACCEPT; -A allow -i kith+ -j ACCEPT; -A allow -o kith+ -j ACCEPT"))
	k := l.keepOnce()
	l.expectReachable(true, "with the accept rules")
	if got := k.problemTexts(); len(got) > 0 {
		t.Errorf("got %q, want no problem", got)
	}
}

// TestExemptionInAnotherChainPreventsWarning lets pods pass by a rule that Kith cannot evaluate. That rule and the
// unconditional drop are in different chains, or the exemption is a jump.
func TestExemptionInAnotherChainPreventsWarning(t *testing.T) {
	const flood = ":FORWARD ACCEPT; -N deny; -A FORWARD -m conntrack --ctstate NEW -j mine; " +
		"-A mine -m limit --limit 1000/s --limit-burst 1000 -j RETURN; -A mine -j deny; "
	const pods = "-m iprange --src-range 10.0.0.0-10.255.255.255"
	for name, rules := range map[string]string{
		"flood, nested log":     flood + "-N log; -A log -j LOG; -A deny -j log; -A deny -j DROP",
		"flood, limited reject": flood + "-A deny -m limit --limit 10/s -j REJECT; -A deny -j DROP",
		"jump that accepts":     "-N allow; -A allow -j LOG; -A allow -j ACCEPT; -A FORWARD -j mine; -A mine " + pods + " -j allow; -A mine -j DROP",
		"return before a jump": "-N DOCKER-USER; -A FORWARD -j DOCKER-USER; -A DOCKER-USER " + pods + " -j RETURN; -A DOCKER-USER -j mine; " +
			"-A mine -p tcp --dport 443 -j RETURN; -A mine -j DROP",
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			l.run(restore("iptables", "-N mine; "+rules))
			k := l.keepOnce()
			l.expectReachable(true, "with the exemption")
			if got := k.problemTexts(); len(got) > 0 {
				t.Errorf("got %q, want no problem", got)
			}
		})
	}
}

// TestDropRuleAfterNestedChainThatAcceptsPodsIsNotReported uses ufw's chains. Pods are accepted whether or not they
// match the rule that Kith cannot evaluate.
func TestDropRuleAfterNestedChainThatAcceptsPodsIsNotReported(t *testing.T) {
	const chains = "-N ufw-before-forward; -N ufw-user-forward; -N ufw-after-forward; " +
		"-A FORWARD -j ufw-before-forward; -A FORWARD -j ufw-after-forward; "
	const rest = "; -A ufw-before-forward -j ufw-user-forward; -A ufw-user-forward -s 192.0.2.1 -j DROP; " +
		"-A ufw-user-forward -i kith+ -j ACCEPT; -A ufw-user-forward -o kith+ -j ACCEPT; -A ufw-after-forward -d 10.0.0.0/8 -j DROP"
	for name, match := range map[string]string{
		"bridges": "-m physdev --physdev-is-bridged",
		"IPsec":   "-m policy --dir in --pol ipsec",
	} {
		t.Run(name, func(t *testing.T) {
			l := newTestNode(t)
			l.run(restore("iptables", chains+"-A ufw-before-forward "+match+" -j ACCEPT"+rest))
			k := l.keepOnce()
			l.expectReachable(true, "with the accept rules")
			if got := k.problemTexts(); len(got) > 0 {
				t.Errorf("got %q, want no problem", got)
			}
		})
	}
}
