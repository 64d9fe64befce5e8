//go:build e2e

package sites

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestHubsRelayBetweenNATSites uses two hubs (public nodes that relay for others), a site behind port-preserving NAT
// and a site behind symmetric NAT, with encryptNodes on. Neither the underlay nor the hub may see relayed traffic
// unencrypted.
func TestHubsRelayBetweenNATSites(t *testing.T) {
	l := echo.NewCluster(fixture.Start(t, cluster.Spec{Name: "sites", Nodes: 4, Stack: cluster.IPv4, Topology: cluster.Sites}))
	l.Must(l.InstallKith(t.Context(), "encryptNodes: true"))
	l.StartServers()
	home, symmetric := l.Servers[1], l.Servers[2]
	hub := awaitRelay(l, home, symmetric)
	l.CheckNoCleartext("across sites", func() {})

	search, err := l.SearchNode(hub, echo.CleartextMarker)
	l.Must(err)
	toHub := echo.PathsBetween(home, memberByName(l, hub))
	l.AwaitPaths(append(echo.PathsBetween(home, symmetric), toHub...))
	found, err := search.Stop()
	l.Must(err)
	for _, r := range echo.PathsBetween(home, symmetric) {
		if found[r.Name] > 0 {
			t.Errorf("the hub can read %s", r.Name)
		}
	}
	if found[toHub[0].Name] == 0 {
		t.Errorf("the capture on the hub does not show %s, so it proves nothing", toHub[0].Name)
	}
	l.AwaitKith(fmt.Sprintf("why default/pod-1 default/pod-2:%d", echo.PodPort), fixture.AnyExitCode, "gets through", "relayed by ", "Encrypted: yes")
	l.AwaitKith("status --matrix", fixture.AnyExitCode, "1376", "via ")
}

func memberByName(c *echo.Cluster, name string) *echo.Node {
	for _, m := range c.Servers {
		if m.Name == name {
			return m
		}
	}
	c.T.Fatalf("there is no node %q", name)
	return nil
}

// awaitRelay waits for a healthy mesh, and returns the name of the hub that relays between nodes a and b. As a side
// effect it verifies that pods/exec works on every node, because kith status uses it.
func awaitRelay(c *echo.Cluster, a, b *echo.Node) (hub string) {
	c.T.Helper()
	c.AwaitPeers("all pairs are connected", func(from string, to fixture.Peer) bool {
		if from == a.Name && to.Node == b.Name {
			hub = to.Via
			return hub != "" && echo.IsFullyEncrypted(from, to)
		}
		return echo.IsFullyEncrypted(from, to)
	})
	return hub
}

// TestConnectionsSurviveNATAndHubFaults uses two hubs, two sites behind port-preserving NAT and one behind symmetric
// NAT, and disrupts the network while connections are open.
func TestConnectionsSurviveNATAndHubFaults(t *testing.T) {
	fixture.SkipUnlessFull(t, "needs five nodes for several minutes")
	l := echo.NewCluster(fixture.Start(t, cluster.Spec{Name: "sites", Nodes: 5, Stack: cluster.IPv4, Topology: cluster.Sites}))
	l.MustKubectl("annotate", "nodes", "--all", "mesh.kith.network/endpoint-")
	l.MustKubectl("label", "nodes", "--all", "kith.network/site-")
	l.LoadKith()
	l.MustKubectl("apply", "-f", l.DeployFile("kith.yaml"))
	l.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=10m")
	l.StartServers()
	runGuideCommands(l)
	l.AwaitPaths(l.AllPaths())
	l.ReconfigureAgents("encryptNodes: true")
	home, symmetric, office := l.Servers[1], l.Servers[2], l.Servers[4]
	direct := func(from string, to fixture.Peer) bool {
		return echo.IsFullyEncrypted(from, to) && (to.Via == "" || from == symmetric.Name || to.Node == symmetric.Name)
	}
	streams := l.OpenStreams()
	l.AwaitPeers("the port-preserving sites have a direct path", direct)
	l.CheckStreamsSurvive("hole punching", streams)
	out, err := l.KithOutput("test")
	if t.Log(out); err != nil || !strings.Contains(out, "traffic to node IPs is encrypted") {
		t.Errorf("want a passed check of node traffic: %v", err)
	}

	l.RotateKeys()
	l.RotateKeys()
	l.CheckStreamsSurvive("two key rotations", streams)
	for _, m := range []*echo.Node{home, symmetric, office} {
		l.Must(l.FlushNAT(m.Name))
	}
	l.CheckStreamsSurvive("the NATs lost their state", streams)
	l.AwaitPeers("the path is direct after the flush", direct)
	l.Must(l.RenumberNAT(home.Name))
	l.CheckStreamsSurvive("a site's address changed", streams)
	l.AwaitPeers("the path is direct at the new address", direct)

	hub := awaitRelay(l, home, symmetric)
	l.MustKubectl("annotate", "--overwrite", "node", hub, "mesh.kith.network/endpoint=192.0.2.300")
	l.AwaitKith("status", fixture.AnyExitCode, "HubEndpointInvalid", "relayed by "+hub)
	l.CheckStreamsSurvive("a malformed endpoint", streams)
	l.MustKubectl("annotate", "--overwrite", "node", hub, "mesh.kith.network/endpoint="+memberByName(l, hub).Addresses[0].String())
	checkDuplicateAddress(l, home)
	l.CheckStreamsSurvive("a duplicate address", streams)

	hub = awaitRelay(l, home, symmetric)
	l.Must(l.Disconnect(hub))
	l.CheckStreamsSurvive("the hub was cut off", echo.StreamsWithoutNode(streams, hub))
	l.Must(l.Reconnect(hub))
	if now := awaitRelay(l, home, symmetric); now == hub {
		t.Errorf("the relay is still %s", hub)
	}
	l.CheckStreamsSurvive("the hub returned", streams)
}

// checkDuplicateAddress registers a second Node with m's IP, checks that kith status reports the duplicate and that m
// stays reachable, and removes that Node.
func checkDuplicateAddress(c *echo.Cluster, m *echo.Node) {
	c.Must(c.Apply(c.T.Context(), fmt.Sprintf(`{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "twin"},
		"status": {"addresses": [{"type": "InternalIP", "address": %q}]}}`, m.Addresses[0])))
	c.AwaitKith("status", fixture.AnyExitCode, "DuplicateNodeAddress")
	c.AwaitPaths(echo.PathsBetween(c.Servers[0], m))
	c.MustKubectl("delete", "node", "twin")
}

// runGuideCommands runs the kubectl commands of both setups in docs/install/sites.md, with this cluster's names and
// IPs.
func runGuideCommands(c *echo.Cluster) {
	guide, err := os.ReadFile(filepath.Join(c.RepoRoot, "docs", "install", "sites.md"))
	c.Must(err)
	// Map the guide's example names to this cluster. The first and the fourth node are on the public network, so they
	// represent the guide's cloud nodes and both of its hubs.
	name := func(i int) string { return c.Members[i].Name }
	local := strings.NewReplacer(
		"cloud-1", name(0), "203.0.113.10", c.Members[0].Addresses[0].String(), "home-1 home-2", name(1),
		"east-1 east-2", name(0)+" "+name(3), "east-1", name(0), "west-1 west-2", name(2), "west-1", name(3), "198.51.100.20", c.Members[3].Addresses[0].String(),
		"laptop", name(4))
	ran := 0
	for _, line := range regexp.MustCompile(`(?m)^kubectl (label|annotate) .*$`).FindAllString(string(guide), -1) {
		cmd := exec.CommandContext(c.T.Context(), c.Set.Bin("kubectl"), append(strings.Fields(local.Replace(line))[1:], "--overwrite", "--kubeconfig", c.Kubeconfig())...)
		if out, err := cmd.CombinedOutput(); err != nil {
			c.T.Fatalf("%s: %v\n%s", line, err, out)
		}
		ran++
	}
	if ran < 6 {
		c.T.Fatalf("found only %d commands in the guide", ran)
	}
}
