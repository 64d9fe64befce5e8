//go:build e2e

package neighbors

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"testing"

	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/matrix"
	"github.com/kithnet/kith/e2e/internal/neighbor"
)

// TestDefaultSettingsWorkBesideFirewalls installs without encryptNodes, so that only the pods' connections to nodes
// arrive through the tunnel. The manual's set-up of each firewall must be enough.
func TestDefaultSettingsWorkBesideFirewalls(t *testing.T) {
	for _, tt := range []struct {
		program neighbor.Program
		finally func(*echo.Cluster, *neighbor.Neighbor)
	}{
		{neighbor.UFW, checkPreflightNamesUplinkRule},
		{neighbor.Firewalld, checkPortForwardOfOneZoneIsReported},
	} {
		t.Run(string(tt.program), func(t *testing.T) {
			c := &echo.Cluster{Cluster: fixture.StartForInstaller(t, matrix.Spec("beside"))}
			var worker *neighbor.Neighbor
			for i, release := range []neighbor.Release{neighbor.Debian12, neighbor.Debian13} {
				worker = neighbor.Start(c.Cluster, i, tt.program, release)
				worker.Open(fmt.Sprint(echo.NodePort, "/tcp"), fmt.Sprint(echo.NodePort, "/udp"))
				serveNodePorts(c, worker.Node)
			}
			fixture.CheckContains(t, c.RunKith(0, "install", "--image", c.Image), "0 errors")
			c.StartServers()
			c.AwaitKith("status", 0, "2 of 2 also encrypt pods' connections to node IPs")
			c.AwaitPaths(pathsFromPods(c))
			c.AwaitPeers("kith status reports no problem", func(string, fixture.Peer) bool { return true })
			fixture.CheckContains(t, c.RunKith(0, "test"), "✓ pod traffic to node IPs is encrypted")
			checkWhyReportsEncryption(c)
			tt.finally(c, worker)

			fixture.CheckContains(t, c.RunKith(0, "uninstall", "--cleanup", "--yes"), "Cleaned up all 2 nodes")
		})
	}
}

// pathsFromPods omits the nodes' own connections. Those stay on the uplink, where the firewalls do not forward them from
// a NodePort to another node.
func pathsFromPods(c *echo.Cluster) []echo.Path {
	return slices.DeleteFunc(c.AllPaths(), func(p echo.Path) bool {
		return !slices.ContainsFunc(c.Servers, func(n *echo.Node) bool { return n.PodNetns == p.ClientNetns })
	})
}

// checkWhyReportsEncryption traces a pod's connections to the worker. Only SSH's port is exempt.
func checkWhyReportsEncryption(c *echo.Cluster) {
	for _, ip := range c.Members[1].Addresses {
		for port, want := range map[uint16]string{echo.NodePort: "Encrypted: yes", sshPort: "Encrypted: no"} {
			fixture.CheckContains(c.T, c.RunKith(0, "why", "default/pod-0", netip.AddrPortFrom(ip, port).String()), want)
		}
	}
}

// checkPreflightNamesUplinkRule opens a port on the uplink only. The preflight's command must open it for pods.
func checkPreflightNamesUplinkRule(c *echo.Cluster, worker *neighbor.Neighbor) {
	worker.MustRun(fmt.Sprintf("ufw allow in on eth0 proto tcp to any port %d", unlistedPort))
	finding := fmt.Sprint("encrypted traffic from other nodes' pods to TCP port ", unlistedPort)
	c.AwaitKith("status", 1, finding)
	c.RunKith(0, "preflight", "--image", c.Image, "--config", fixture.WriteTempFile(c.T, "encryptPodsToNodes: false"))
	report := c.RunKith(1, "preflight", "--image", c.Image)
	fixture.CheckContains(c.T, report, finding, "encryptPodsToNodes: false")
	for _, command := range regexp.MustCompile(`Run on the node: (.*)`).FindAllStringSubmatch(report, -1) {
		worker.MustRun(command[1])
	}
	c.AwaitPaths(tcpPaths(c.Servers[0].PodNetns, c.Members[1].Addresses, unlistedPort))
	awaitNoProblem(c.Cluster, finding) // a warning remains, because the rule never applied to the worker's own pods
	worker.MustRun(`ufw show added | grep -E ' on (kith|eth0)' | sed 's/^ufw/ufw delete/' | sh -e`)
}

// checkPortForwardOfOneZoneIsReported adds the manual's port forward to the uplink's zone, and then to the zone trusted.
func checkPortForwardOfOneZoneIsReported(c *echo.Cluster, worker *neighbor.Neighbor) {
	const forwardedPort, finding = 9301, "misses the port forward"
	ips := c.Members[1].Addresses[:1]
	rule := fmt.Sprintf("'rule family=ipv4 destination address=%s forward-port port=%d protocol=tcp to-port=%d to-addr=%[1]s'", ips[0], forwardedPort, echo.NodePort)
	worker.MustRun("firewall-cmd --add-rich-rule=" + rule)
	c.AwaitKith("status", 0, finding)
	fixture.CheckContains(c.T, c.RunKith(0, "preflight", "--image", c.Image), finding)
	worker.MustRun("firewall-cmd --zone=trusted --add-rich-rule=" + rule)
	c.AwaitPaths(tcpPaths(c.Servers[0].PodNetns, ips, forwardedPort))
	awaitNoProblem(c.Cluster, "FirewallRuleBypassed")
	worker.MustRun("firewall-cmd --remove-rich-rule=" + rule + "; firewall-cmd --zone=trusted --remove-rich-rule=" + rule)
}
