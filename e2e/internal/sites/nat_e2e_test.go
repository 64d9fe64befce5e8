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
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestHubsRelayBetweenNATSites uses two hubs (public nodes that relay for others), a site behind port-preserving NAT
// and a site behind symmetric NAT, with encryptNodes on. Neither the underlay nor the hub may see relayed traffic
// unencrypted.
func TestHubsRelayBetweenNATSites(t *testing.T) {
	l := startTestCluster(t, cluster.Spec{Name: "sites", Nodes: 4, Stack: cluster.IPv4, Topology: cluster.Sites})
	l.Must(l.InstallWithNodeEncryption(t.Context(), l.image, l.manifestPath()))
	l.startServers()
	home, symmetric := l.members[1], l.members[2]
	hub := l.awaitRelay(home, symmetric)
	l.checkNoCleartext("across sites", func() {})

	search, err := l.SearchNode(hub, cleartextMarker)
	l.Must(err)
	toHub := pathsBetween(home, l.memberByName(hub))
	l.awaitPaths(append(pathsBetween(home, symmetric), toHub...))
	found, err := search.Stop()
	l.Must(err)
	for _, r := range pathsBetween(home, symmetric) {
		if found[r.name] > 0 {
			t.Errorf("the hub can read %s", r.name)
		}
	}
	if found[toHub[0].name] == 0 {
		t.Errorf("the capture on the hub does not show %s, so it proves nothing", toHub[0].name)
	}
	l.awaitOutput(fmt.Sprintf("why default/pod-1 default/pod-2:%d", podPort), "gets through", "relayed by ", "Encrypted: yes")
	l.awaitOutput("status --matrix", "1376", "via ")
}

func (c *testCluster) memberByName(name string) *testNode {
	for _, m := range c.members {
		if m.Name == name {
			return m
		}
	}
	c.T.Fatalf("there is no node %q", name)
	return nil
}

// awaitRelay waits for a healthy mesh, and returns the name of the hub that relays between nodes a and b. As a side
// effect it verifies that pods/exec works on every node, because kith status uses it.
func (c *testCluster) awaitRelay(a, b *testNode) (hub string) {
	c.T.Helper()
	c.awaitPeers("all pairs are connected", func(from string, to fixture.Peer) bool {
		if from == a.Name && to.Node == b.Name {
			hub = to.Via
			return hub != "" && isFullyEncrypted(from, to)
		}
		return isFullyEncrypted(from, to)
	})
	return hub
}

// TestConnectionsSurviveNATAndHubFaults uses two hubs, two sites behind port-preserving NAT and one behind symmetric
// NAT, and disrupts the network while connections are open.
func TestConnectionsSurviveNATAndHubFaults(t *testing.T) {
	l := startTestCluster(t, cluster.Spec{Name: "faults", Nodes: 5, Stack: cluster.IPv4, Topology: cluster.Sites})
	l.MustKubectl("annotate", "nodes", "--all", "mesh.kith.network/endpoint-")
	l.MustKubectl("label", "nodes", "--all", "kith.network/site-")
	l.Must(l.Load(t.Context(), l.image))
	l.MustKubectl("apply", "-f", l.manifestPath())
	l.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=10m")
	l.startServers()
	l.runGuideCommands()
	l.awaitPaths(l.allPaths())
	l.reconfigureAgents("encryptNodes: true")
	home, symmetric, office := l.members[1], l.members[2], l.members[4]
	direct := func(from string, to fixture.Peer) bool {
		return isFullyEncrypted(from, to) && (to.Via == "" || from == symmetric.Name || to.Node == symmetric.Name)
	}
	streams := l.openStreams()
	l.awaitPeers("the port-preserving sites have a direct path", direct)
	l.checkStreamsSurvive("hole punching", streams)
	out, err := l.runKith("test")
	if t.Log(out); err != nil || !strings.Contains(out, "traffic to node IPs is encrypted") {
		t.Errorf("want a passed check of node traffic: %v", err)
	}

	l.rotateKeys()
	l.rotateKeys()
	l.checkStreamsSurvive("two key rotations", streams)
	for _, m := range []*testNode{home, symmetric, office} {
		l.Must(l.FlushNAT(m.Name))
	}
	l.checkStreamsSurvive("the NATs lost their state", streams)
	l.awaitPeers("the path is direct after the flush", direct)
	l.Must(l.RenumberNAT(home.Name))
	l.checkStreamsSurvive("a site's address changed", streams)
	l.awaitPeers("the path is direct at the new address", direct)

	hub := l.awaitRelay(home, symmetric)
	l.MustKubectl("annotate", "--overwrite", "node", hub, "mesh.kith.network/endpoint=192.0.2.300")
	l.awaitOutput("status", "HubEndpointInvalid", "relayed by "+hub)
	l.checkStreamsSurvive("a malformed endpoint", streams)
	l.MustKubectl("annotate", "--overwrite", "node", hub, "mesh.kith.network/endpoint="+l.memberByName(hub).Addresses[0].String())
	l.checkDuplicateAddress(home)
	l.checkStreamsSurvive("a duplicate address", streams)

	hub = l.awaitRelay(home, symmetric)
	l.Must(l.Cut(hub))
	l.checkStreamsSurvive("the hub was cut off", streamsWithoutNode(streams, hub))
	l.Must(l.Heal(hub))
	if now := l.awaitRelay(home, symmetric); now == hub {
		t.Errorf("the relay is still %s", hub)
	}
	l.checkStreamsSurvive("the hub returned", streams)
}

// checkDuplicateAddress registers a second Node with m's IP, checks that kith status reports the duplicate and that m
// stays reachable, and removes that Node.
func (c *testCluster) checkDuplicateAddress(m *testNode) {
	c.Must(c.Apply(c.T.Context(), fmt.Sprintf(`{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "twin"},
		"status": {"addresses": [{"type": "InternalIP", "address": %q}]}}`, m.Addresses[0])))
	c.awaitOutput("status", "DuplicateNodeAddress")
	c.awaitPaths(pathsBetween(c.members[0], m))
	c.MustKubectl("delete", "node", "twin")
}

// runGuideCommands runs the kubectl commands of both setups in docs/install/sites.md, with this cluster's names and
// IPs.
func (c *testCluster) runGuideCommands() {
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
