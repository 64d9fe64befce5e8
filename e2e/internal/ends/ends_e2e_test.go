//go:build e2e

package ends

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// startCluster starts two dual-stack nodes without a CNI plugin.
func startCluster(t *testing.T) *fixture.Cluster {
	c := fixture.Up(t, cluster.Spec{Name: fixture.ClusterName("ends"), Nodes: 2, Stack: cluster.Dual}, artifacts.Demo)
	LoadImage(c)
	c.WaitForNodes()
	return c
}

// TestApplicationsLearnOfEndedConnections runs every event with the default settings, and again with node encryption,
// an egress gateway and a shorter delay. The stage ipvs covers IPVS and kernel WireGuard.
func TestApplicationsLearnOfEndedConnections(t *testing.T) {
	c := startCluster(t)
	c.Must(c.BuildKith(t.Context()))
	c.Must(c.InstallKith(t.Context()))
	c.CLI.RequestTimeout = time.Minute
	c.Step("without policies", func(c *fixture.Cluster) {
		runWithCapture(c, Scenario{Events: eventsWithoutPolicies(), Node: 1}.Run)
		checkResetsAreReported(c, 1, "pod-deleted")
	})
	c.Step("with policies", func(c *fixture.Cluster) {
		runWithCapture(c, Scenario{Events: eventsWithPolicies(), Node: 1}.Run)
		checkResetsAreReported(c, 1, "denied")
	})
	step := loadDebian(c, Scenario{}, "haproxy", "redis-server", "postgresql-"+postgresVersion)
	step("HAProxy", checkProxyDeliversDataOfDeletedPods)
	step("Redis pool", checkDialsOfDeletedPod)
	step("Redis power cycle", func(r *run) { checkPeersOfPowerCycledNode(r, func() {}) })
	step("PostgreSQL", checkLockOfDeletedClientIsFreed)
	c.Step("encryptNodes and gateway", func(c *fixture.Cluster) {
		const resetAfter = 15 * time.Second
		c.ReconfigureAgents(fmt.Sprintf("encryptNodes: true\nconnections: {resetAfter: %s}", resetAfter))
		c.AwaitKith("status", 0, "2 of 2 also encrypt traffic to node IPs")
		run := func(events []Event) func(*fixture.Cluster) {
			return func(c *fixture.Cluster) {
				runWithCapture(c, Scenario{Events: events, Node: 1, ResetAfter: resetAfter, Gateway: true}.Run)
			}
		}
		c.Step("without policies", run(eventsWithoutPolicies()))
		c.Step("with policies", run(eventsWithPolicies()))
	})
	c.Step("idle under a domain rule", checkIdleDomainConnectionSurvives)
	c.Must(c.CheckNoDisagreement(t.Context(), ""))
}

// runWithCapture also checks that no probe or reset with a pod's IP crosses the underlay unencrypted.
func runWithCapture(c *fixture.Cluster, scenario func(*fixture.Cluster)) {
	capture, err := c.Capture()
	c.Must(err)
	defer func() {
		seen, err := capture.Stop()
		c.Must(err)
		if err := seen.CheckEncrypted(); err != nil {
			c.T.Errorf("%v\n%s", err, seen)
		}
	}()
	scenario(c)
}

func checkResetsAreReported(c *fixture.Cluster, node int, cause string) {
	counted := regexp.MustCompile(`kith_connection_resets_total\{cause="` + cause + `"\} [1-9]`)
	// An agent reports a batch of resets only after the batch's unanswered probes have timed out.
	fixture.Poller{Timeout: extraWait, Interval: time.Second}.Require(c.T, func() error {
		if !counted.MatchString(c.RunOnNode(node, "curl -sS http://127.0.0.1:7949/metrics")) {
			return fmt.Errorf("got no sample that matches %s, want one", counted)
		}
		return fixture.Contains(c.MustKubectl("-n", "kith-system", "logs", "daemonset/kith", "-c", "agent", "--all-pods", "--tail=-1"), "reset TCP connections")
	})
	c.AwaitKith("flows --resets --since 10m", 0, "reset sent to the client: "+cause, "reset sent to the server: "+cause)
}

// TestReferenceNetworkEndsConnections shows what applications see without Kith, on ptp, host-local and static routes.
// The slow readers hang there, which also shows that the scenario detects a hang.
func TestReferenceNetworkEndsConnections(t *testing.T) {
	c := startCluster(t)
	c.InstallCNIPlugins("loopback", "ptp", "host-local")
	for i := range c.Members {
		cidrs := podCIDRsOf(c, i)
		routeReferenceNode(c, i)
		c.RunOnNode(i, fmt.Sprintf(`mkdir -p /etc/cni/net.d; echo '{"cniVersion": "1.0.0", "name": "reference", "plugins": [{"type": "ptp", "ipam": {
  "type": "host-local", "ranges": [[{"subnet": %q}], [{"subnet": %q}]], "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]
}}]}' >/etc/cni/net.d/10-reference.conflist`, cidrs[0], cidrs[1]))
	}
	c.Must(c.WaitReady(t.Context()))
	c.Step("without policies", Scenario{Events: eventsWithoutPolicies(), Node: 1, WithoutKith: true}.Run)
	step := loadDebian(c, Scenario{WithoutKith: true}, "haproxy", "redis-server")
	step("HAProxy", checkProxyDeliversDataOfDeletedPods)
	step("Redis pool", checkDialsOfDeletedPod)
	step("Redis power cycle", func(r *run) { checkPeersOfPowerCycledNode(r, func() { routeReferenceNode(r.Cluster, 1) }) })
}

func podCIDRsOf(c *fixture.Cluster, node int) []string {
	return strings.Fields(c.MustKubectl("get", "node", c.NodeName(node), "-o", "jsonpath={.spec.podCIDRs[*]}"))
}

// routeReferenceNode routes to the other node's pods, and masquerades toward the external host, until the node reboots.
func routeReferenceNode(c *fixture.Cluster, node int) {
	own, other := podCIDRsOf(c, node), podCIDRsOf(c, 1-node)
	for family, keyword := range []string{"ip", "ip6"} {
		c.RunOnNode(node, fmt.Sprintf("ip route add %s via %s", other[family], c.Members[1-node].Addresses[family]))
		c.RunOnNode(node, fmt.Sprintf("nft 'table %s reference { chain out { type nat hook postrouting priority 110; %[1]s saddr %s %[1]s daddr %[3]s masquerade; }; }'",
			keyword, own[family], c.OutsideAddresses()[family]))
	}
}
