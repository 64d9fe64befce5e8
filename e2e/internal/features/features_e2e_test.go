//go:build e2e

package features

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/cleartext"
	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/ends"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/neighbor"
	"github.com/kithnet/kith/e2e/internal/whyservices"
)

// externalPort is the port of the echo server on the external host.
const externalPort = 9000

// resetAfter replaces the default of connections.resetAfter, for which CI has no time.
const resetAfter = 3 * time.Second

// TestFeaturesWorkAfterMigrationFromFlannel uses one dual-stack cluster of two nodes. The migration and kith config
// run outside the subtests, so that -run can select any subtest alone.
func TestFeaturesWorkAfterMigrationFromFlannel(t *testing.T) {
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "features", Nodes: 2, Stack: cluster.Dual})
	addExternalDomains(c)
	c.InstallFlannel()
	c.Step("preflight", checkPreflight)
	migrate(c, fmt.Sprintf("flows: {history: true}\nconnections: {resetAfter: %s}", resetAfter))

	servers := echo.NewCluster(c)
	c.LoadImage("flows")
	c.Step("no pod payload is readable", cleartext.Check)
	servers.StartServers()
	servers.StartEchoServer(c.OutsideNetns(), externalPort)
	servers.CheckOnlyNodeTrafficIsCleartext()
	c.Step("kith why for Services", func(c *fixture.Cluster) { whyservices.Create(c, whyservices.ShortCases()).Compare(c) })
	enableNodeEncryption(servers)
	// The tenant connects now, so that the agents write its history while the other subtests run.
	startTenant(c)

	for _, feature := range []struct {
		name  string
		check func(*echo.Cluster)
	}{
		{"node encryption", checkNodeEncryption}, {"load balancer failover", checkFailover}, {"egress gateway", checkEgressGateway},
		{"node firewall", checkNodeFirewall}, {"firewalld", checkFirewalld},
	} {
		c.Step(feature.name, func(c *fixture.Cluster) { feature.check(&echo.Cluster{Cluster: c, Servers: servers.Servers}) })
	}
	c.Step("API server and domain peers", checkTenantDenials)
	c.Step("denial Events", checkDenialEvents)
	c.Step("ended connections", checkEndedConnections)
	c.Step("default deny in three steps", checkDefaultDenySteps)
	c.Step("stale inputs", checkStaleInputs)
	c.Step("history and suggest", checkHistory)
	c.AwaitKith("status", 0)
	// The floor applies to every namespace, and its strangers fill the flow records, so it comes last.
	c.Step("floor", checkFloor)
	c.Must(c.CheckNoDisagreement(t.Context(), ""))
}

// enableNodeEncryption checks that kith config changes one setting, keeps the others, and breaks no connection.
func enableNodeEncryption(c *echo.Cluster) {
	streams := c.OpenStreams()
	c.MustKith("config set --skip-preflight encryptNodes=true", 0)
	c.MustKith("config view", 0, "encryptNodes: true", "history: true")
	c.CheckStreamsSurvive("kith config set", streams)
}

func checkNodeEncryption(c *echo.Cluster) {
	c.AwaitKith("status", 0, "2 of 2 also encrypt traffic to node IPs")
	c.CheckNoCleartext("with encryptNodes", func() {})
}

// checkEgressGateway makes the first node the gateway of the second node's pod.
func checkEgressGateway(c *echo.Cluster) {
	gateway, source := c.Servers[0], c.Servers[1]
	path := tcpPath(source.PodNetns, c.OutsideAddresses()[0], externalPort)
	awaitSource := func(want netip.Addr) {
		c.T.Helper()
		c.Await(fmt.Sprint("the external host sees ", want), func() error {
			if got, err := path.Exchange(); got != want {
				return fmt.Errorf("got %s (%v)", got, err)
			}
			return nil
		})
	}
	address := c.SpareAddresses(0)[0]
	c.MustApply(fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: billing}, spec: {
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: pod-1}}}}, destinations: [%s/32], nodes: [%s], addresses: [%s]}}`,
		path.To.Addr(), gateway.Name, address))
	// No node has the address yet, so the pod's traffic must not leave at all.
	c.AwaitKubectlOutput("get egressgateway billing -o jsonpath={.status.conditions[*].reason}", "Accepted Enforced NoGateway")
	checkBlocked(c, path)

	c.WithNodeChange(0, fmt.Sprintf("ip address add %s/32 dev eth0", address), fmt.Sprintf("ip address delete %s/32 dev eth0", address))
	awaitSource(address)
	c.AwaitKith("why default/pod-1 "+path.To.String(), 0, fmt.Sprintf("leaves the cluster through %s, from %s", gateway.Name, address))
	c.MustKubectl("delete", "egressgateway", "billing")
	awaitSource(source.Addresses[0])
}

// checkNodeFirewall allows only a hostPort. That closes a node's process and a NodePort to the external host, and
// closes nothing to the cluster's own pods and nodes.
func checkNodeFirewall(c *echo.Cluster) {
	node := c.Servers[1]
	inbound := func(port int) echo.Path { return tcpPath(c.OutsideNetns(), node.Addresses[0], port) }
	denied := []echo.Path{inbound(echo.NodePort), inbound(echo.PodNodePortBase + node.Index)}
	c.AwaitPaths(denied)
	c.MustApply(fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: NodeFirewall, metadata: {name: web},
  spec: {nodeSelector: {}, ingress: [{ports: [{port: %d}]}]}}`, echo.HostPort))
	c.KubectlWithTimeout("wait", "--for=condition=Enforced", "nodefirewall/web")
	checkBlocked(c, denied...)
	c.AwaitPaths(append(c.AllPaths(), inbound(echo.HostPort)))
	c.AwaitKith(fmt.Sprintf("why %s node/%s:%d", c.OutsideAddresses()[0], node.Name, echo.NodePort), 1, "no rule of NodeFirewall web allows it")
	c.MustKubectl("delete", "nodefirewall", "web")
	c.AwaitPaths(denied)
}

// checkFirewalld runs real firewalld on the second node, set up as the manual says. Its default IPv6 reverse path check
// must accept both the traffic in the tunnel and that of SSH, which is exempt from node encryption.
func checkFirewalld(c *echo.Cluster) {
	fixture.SkipUnlessFull(c.T, "adds node encryption to the tests of the stage neighbors")
	const sshPort = 22
	firewalld := neighbor.Start(c.Cluster, 1, neighbor.Firewalld, neighbor.Debian12)
	checkBlocked(c, tcpPath(c.OutsideNetns(), c.Servers[1].Addresses[0], echo.NodePort))
	firewalld.Open(fmt.Sprint(echo.NodePort, "/tcp"), fmt.Sprint(echo.NodePort, "/udp"))
	paths := c.AllPaths()
	c.ForEachPair(func(from, to *echo.Node) {
		c.StartEchoServer(fixture.NodeNetns(to.Name), sshPort)
		for _, ip := range to.Addresses {
			paths = append(paths, tcpPath(fixture.NodeNetns(from.Name), ip, sshPort))
		}
	})
	c.AwaitPaths(paths)
	c.AwaitKith("status", 0)
	c.Must(firewalld.Stop())
}

// checkEndedConnections runs a selection of the stage ends, which also checks the delays.
func checkEndedConnections(c *fixture.Cluster) {
	ends.LoadImage(c)
	ends.Scenario{Events: []ends.Event{ends.NoEvent, ends.SlowForceDeletion, ends.Denial}, Node: 1, ResetAfter: resetAfter, Untimed: true}.Run(c)
}

func tcpPath(clientNetns string, ip netip.Addr, port int) echo.Path {
	to := netip.AddrPortFrom(ip, uint16(port))
	return echo.Path{Name: to.String(), ClientNetns: clientNetns, Network: "tcp", To: to}
}

func checkBlocked(c *echo.Cluster, paths ...echo.Path) {
	c.T.Helper()
	if failed, _ := echo.ExchangeAll(paths); len(failed) != len(paths) {
		c.T.Errorf("got the blocked paths %v, want %v", failed, paths)
	}
}

// checkStaleInputs revokes the agents' permission to read NetworkPolicies, until kith status fails.
func checkStaleInputs(c *fixture.Cluster) {
	fixture.SkipUnlessFull(c.T, "waits a minute for the agents to renew their watches")
	rules := c.MustKubectl("get", "clusterrole", "kith", "-o", "jsonpath={.rules}")
	c.MustKubectl("patch", "clusterrole", "kith", "-p", `{"rules":`+strings.Replace(rules, `"networkpolicies"`, `"none"`, 1)+"}")
	defer c.MustKubectl("patch", "clusterrole", "kith", "-p", `{"rules":`+rules+"}")
	c.Poller.Interval = 3 * time.Second // the agents notice only when they renew their watches
	c.AwaitKith("status", 1, "error InputStale", "networkpolicies", "forbidden")
}
