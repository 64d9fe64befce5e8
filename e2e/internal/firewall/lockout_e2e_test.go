//go:build e2e

package firewall

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

func TestOperatorIsNeverLockedOut(t *testing.T) {
	c := withExternalOperator(fixture.Start(t, cluster.Spec{Name: "fwlock", Nodes: 3, Stack: cluster.IPv4}))
	c.serve("/run/netns/"+c.NodeName(1), 22, 2200, 9000)
	c.trialsDistinguishClientsFromScans()
	c.wrongListRollsBackWithoutAgent()

	t.Log("a deleted trial returns to the old version, and is not kept")
	wait := c.startKith("policy apply --yes-if-quiet --confirm 40s -f "+c.firewallFile("web", "ingress: [{ports: [{port: 9000}]}]"), 1)
	c.awaitPort(c.nodePort(1, 9000), true)
	c.MustKubectl("delete", "nodefirewall", "web-trial")
	c.awaitPort(c.nodePort(1, 9000), false)
	wait()
	c.Must(c.checkPort("tcp", c.nodePort(1, 9000), false))

	t.Log("a wrong list is not confirmed although another rule admits the operator")
	c.MustKith("policy apply --confirm 40s -f "+c.firewallFile("web", "ingress: [{from: [10.89.0.0/16]}], management: {from: [198.51.100.0/24]}"), 1, "Not kept")
	c.awaitReasons("web", "Accepted Enforced NotRequested")

	t.Log("kubectl alone restricts nothing")
	file := c.firewallFile("web", c.restrictedSpec())
	c.MustKubectl("apply", "-f", file)
	c.awaitReasons("web", "Accepted Enforced Unconfirmed")
	c.AwaitKith("status", 1, "error ManagementUnconfirmed", "open to all: 22 6443 9345")
	c.awaitPort(c.nodePort(1, 22), true)
	apiService := netip.MustParseAddrPort(c.MustKubectl("get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}:443"))
	c.onOutside(fmt.Sprintf("ip route add %s via %s", apiService.Addr(), c.Members[1].Addresses[0]))
	c.awaitPort(apiService, true)
	c.MustKith("policy apply -f "+file, 0, "Policies kept on all nodes")
	c.requireScan(c.Members[0].Addresses[0], 80, 443)
	c.MustKubectl("apply", "-f", file)
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	c.Must(c.checkPort("tcp", apiService, false))

	t.Log("a node without the API server reopens its management ports")
	c.MustExec(c.NodeName(1), "nft", "table inet outage { chain out { type filter hook output priority 0; tcp dport 6443 drop; }; }")
	c.awaitPort(c.nodePort(1, 22), true)
	c.requireScan(c.Members[1].Addresses[0], 22, 80, 443, 6443, 9345)
	c.requireScan(c.Members[2].Addresses[0], 80, 443)
	c.MustExec(c.NodeName(1), "nft", "delete table inet outage")
	c.awaitPort(c.nodePort(1, 22), false)

	c.newNodeJoins(2, c.Members[2].Addresses[0])
	c.requireScan(c.Members[2].Addresses[0], 80, 443)

	c.MustKith("uninstall --yes", 0, "The node firewall stays")
	c.awaitPort(c.nodePort(1, 22), true)
	c.Must(c.checkPort("tcp", c.nodePort(1, 9000), false))
	c.MustKith("uninstall --cleanup --yes", 0, "THE NODE FIREWALL ENDS")
	c.awaitPort(c.nodePort(1, 9000), true)
}

// startKith runs the CLI in the background.
func (c *testCluster) startKith(args string, exitCode int, texts ...string) (wait func()) {
	result := make(chan error, 1)
	go func() { _, err := c.CheckKith(args, exitCode, texts...); result <- err }()
	return func() { c.T.Helper(); c.Must(<-result) }
}

func (c *testCluster) trialsDistinguishClientsFromScans() {
	apply := "policy apply --yes-if-quiet --confirm 1m -f " + c.firewallFile("web", webRule)
	idle, err := c.dial("tcp", c.nodePort(1, 2200))
	c.Must(err)
	c.Must(idle.(*net.TCPConn).SetKeepAlive(false))
	wait := c.startKith(apply, 1, "may be real clients", c.NodeName(1)+":9000", c.NodeName(1)+":2200")
	// Probe only after the rules are enforced. A probe that connects just before that loses its FIN, and the next trial
	// would report the server's socket as a client.
	c.awaitReasons("web", "Accepted Enforced NotRequested")
	c.Must(c.checkPort("tcp", c.nodePort(1, 9000), false))
	wait()
	c.awaitReasons("web", "Accepted OutsideWindow NotRequested")
	c.awaitPort(c.nodePort(1, 9000), true)
	c.Must(idle.Close())

	wait = c.startKith(apply, 0, "Denials that do not count", "Policies kept on all nodes")
	c.awaitReasons("web", "Accepted Enforced NotRequested")
	c.requireScan(c.Members[1].Addresses[0], 22, 80, 443, 6443, 9345)
	wait()
}

func (c *testCluster) wrongListRollsBackWithoutAgent() {
	// The trial also opens port 10250. When that port closes, the old version is back. The management ports cannot show
	// that, because they also reopen when the reopen timer expires.
	wait := c.startKith("policy apply --confirm 40s -f "+c.firewallFile("web", "ingress: [{ports: [{port: 10250}]}], management: {from: [198.51.100.0/24]}"), 1)
	c.awaitPort(c.nodePort(0, 6443), false)
	c.awaitPort(c.nodePort(0, 10250), true)
	c.Must(errors.Join(c.Signal(c.NodeName(0), "containerd", unix.SIGSTOP), c.Kill(c.NodeName(0), "kith-agent")))
	wait()
	c.awaitPort(c.nodePort(0, 10250), false)
	c.requireScan(c.Members[0].Addresses[0], 22, 80, 443, 6443, 9345)
	if pids, _ := c.Processes(c.NodeName(0), "kith-agent"); len(pids) > 0 {
		c.T.Fatalf("got the agent processes %v, want none", pids)
	}
	c.Must(c.Signal(c.NodeName(0), "containerd", unix.SIGCONT))
	c.MustKith("status --wait", 0)
	c.awaitReasons("web", "Accepted Enforced NotRequested")
}

func (c *testCluster) reachesAPIServer(node int) error {
	return nsenter.Path("/run/netns/"+c.NodeName(node), func() error {
		conn, err := net.DialTimeout("tcp", c.nodePort(0, 6443).String(), 3*time.Second)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// newNodeJoins removes a node from the cluster, and adds it again with the object that the manual shows.
func (c *testCluster) newNodeJoins(node int, publicIP netip.Addr) {
	c.Must(c.Disconnect(c.NodeName(node)))
	c.MustKubectl("delete", "node", c.NodeName(node))
	c.MustKubectl("delete", "pods", "-A", "--force", "--field-selector", "spec.nodeName="+c.NodeName(node))
	connectionSets := regexp.MustCompile(`(?s)\n\tset (cut|picked_up|outbound)\w* \{.*?\n\t\}`) // their elements admit nothing
	lineWithIP := regexp.MustCompile(`.*` + regexp.QuoteMeta(publicIP.String()) + `\b.*`)
	c.Await("the control plane has forgotten the node", func() error {
		table := c.MustExec(c.NodeName(0), "nft", "list", "table", "inet", "kith_firewall")
		if line := lineWithIP.FindString(connectionSets.ReplaceAllString(table, "")); line != "" {
			return errors.New("its table still has the address: " + line)
		}
		return nil
	})
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	c.Must(c.PowerCycle(c.NodeName(node)))
	if c.reachesAPIServer(node) == nil {
		c.T.Fatal("a machine without a Node reaches the restricted API server")
	}
	page, err := os.ReadFile(filepath.Join(c.RepoRoot, "docs", "policy", "node-firewall.md"))
	c.Must(err)
	object := regexp.MustCompile("(?s)## Add a node.*?```yaml\n(.*?)```").FindStringSubmatch(string(page))[1]
	c.Must(c.Apply(c.T.Context(), strings.ReplaceAll(object, "203.0.113.21", publicIP.String())))
	c.MustKubectl("wait", "--for=create", "--timeout=4m", "node/"+c.NodeName(node))
	c.MustKith("status --wait", 0, c.NodeName(node))
	c.MustKubectl("delete", "nodefirewall", "joining")
	c.MustKith("status --wait", 0)
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	c.Await("the node reaches the API server without the rule", func() error { return c.reachesAPIServer(node) })
}

func TestNodesBehindNATKeepTheAPIServer(t *testing.T) {
	c := withExternalOperator(fixture.Start(t, cluster.Spec{Name: "fwnat", Nodes: 3, Stack: cluster.IPv4, Topology: cluster.Sites}))
	c.MustKith("policy apply -f "+c.firewallFile("web", c.restrictedSpec()), 0, "Every kubelet still reaches")
	c.requireScan(c.Members[0].Addresses[0], 80, 443)
	c.MustKith("test", 0)

	c.Must(c.RenumberNAT(c.NodeName(1)))
	c.Await("the node reaches the API server from its new address", func() error { return c.reachesAPIServer(1) })
	c.MustKith("status --wait", 0)
	c.awaitReasons("web", "Accepted Enforced Confirmed")

	t.Log("the site loses power, and returns with another address")
	c.Must(c.Disconnect(c.NodeName(1)))
	c.awaitReasons("web", "Accepted AgentUnresponsive PortsOpen")
	c.requireScan(c.Members[0].Addresses[0], 80, 443, 6443, 9345)
	c.Must(c.PowerCycle(c.NodeName(1)))
	c.MustKith("status --wait", 0)
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	c.requireScan(c.Members[0].Addresses[0], 80, 443)

	c.newNodeJoins(2, c.Members[0].Addresses[0].Next().Next())
}
