//go:build kernel

package firewallcheck

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
)

// defaultCluster returns a cluster in which only the pods' connections to nodes use the tunnel.
func defaultCluster() Cluster {
	c := clusterOf(2)
	c.Exceptions.NodeTraffic.Addresses, c.Exceptions.NodeTraffic.PodTargets = nil, c.Nodes[1].Addresses
	return c
}

// TestRuleForTheUplinkIsReportedBeforeAndAfterInstallation compares the preflight's check with the agent's.
func TestRuleForTheUplinkIsReportedBeforeAndAfterInstallation(t *testing.T) {
	const nat, toServer = "iptables -t nat -A PREROUTING -p tcp --dport 80 ", " -d 192.0.2.1 -j DNAT --to 192.0.2.1:2049; "
	const bypassed, allowPods = "warning FirewallRuleBypassed", allowCluster + `iifname "kith-*" accept; `
	for _, tt := range []struct{ name, script, kind, detail string }{
		{"no rules", "true", "", ""},
		{"port of any interface", closedChain("input", allowPods+"tcp dport 2049 accept"), "", ""},
		{"node network", closedChain("input", allowPods+"ip saddr 192.0.2.0/24 accept"), "", ""},
		{"exempt port of the uplink", closedChain("input", allowPods+"iifname eth0 tcp dport 22 accept"), "", ""},
		{"port of the uplink", closedChain("input", allowPods+"iifname eth0 tcp dport 2049 accept"), nodeError, "pods to TCP port 2049"},
		{"trusted uplink", closedChain("input", allowPods+"iifname eth0 ip6 saddr fd01::2 accept"), nodeError, "other nodes' pods"},
		{"drop rule of the uplink", "iptables -A INPUT -i eth0 -p tcp --dport 2049 -j DROP", bypassed, "TCP port 2049"},
		{"port forward of any interface", nat + toServer, "", ""},
		{"port forward of the uplink", nat + "-i eth0" + toServer, bypassed, "misses the port forward"},
		{"redirect of the uplink", nat + "-i eth0 -m addrtype --dst-type LOCAL -j REDIRECT --to-ports 2049", bypassed, "misses the port forward"},
		{"port forward with a copy", nat + "-i eth0" + toServer + nat + "-i kith+" + toServer, "", ""},
		{"port forward for other clients", nat + "-i eth0 ! -s 192.0.2.0/24" + toServer, "", ""},
		{"reverse path check with marks", closedChain("prerouting", "fib saddr . mark . iif oif missing drop; accept"), "", ""},
		{"reverse path check without marks", closedChain("prerouting", "fib saddr . iif oif missing drop; accept"), "error ReversePathConflict", "packet mark"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			onNode(t, func() {
				shell(t, tt.script)
				before, after := checkBeforeAndAfterInstallation(t)
				if !slices.Equal(before, after) {
					t.Errorf("got %v before the installation, and %v after it, want the same problems", before, after)
				}
				if tt.kind == "" && len(before) == 0 {
					return
				}
				if len(before) != 1 || fmt.Sprint(before[0].Severity, " ", before[0].Code) != tt.kind || !strings.Contains(before[0].Detail, tt.detail) {
					t.Fatalf("got %v, want one problem %q with %q", before, tt.kind, tt.detail)
				}
				if _, command, ok := strings.Cut(before[0].Remedy, "saved rules: "); ok {
					shell(t, command)
					if left := slices.Concat(checkBeforeAndAfterInstallation(t)); len(left) > 0 {
						t.Errorf("got %v after the remedy, want no problem", left)
					}
				}
			})
		})
	}
}

func checkBeforeAndAfterInstallation(t *testing.T) (before, after []agentapi.Problem) {
	t.Helper()
	c := defaultCluster()
	before, errBefore := CheckPodsToNodes(c.Nodes[0].Addresses, c.Exceptions.NodeTraffic)
	after, errAfter := Check(c)
	conflicts, errSearch := new(ReversePathDetector).Search(c.Network)
	if err := errors.Join(errBefore, errAfter, errSearch); err != nil {
		t.Fatal(err)
	}
	return before, append(after, conflicts...)
}

func TestForwardRuleThatAllowsNodePortsOnlyOnTheUplinkIsReported(t *testing.T) {
	onNode(t, func() {
		shell(t, closedChain("forward", "ip saddr 10.244.0.0/16 accept; ip6 saddr fd00::/16 accept; iifname eth0 ct status dnat accept"))
		expect(t, defaultCluster(), podError, "other nodes' pods to hostPorts or NodePorts")
	})
}
