//go:build e2e

package neighbors

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/matrix"
	"github.com/kithnet/kith/e2e/internal/neighbor"
)

const (
	sshPort = 22
	// unlistedPort is a port that no host firewall is told to open.
	unlistedPort = 9300
)

// build is a Debian release, and the start of the version that the program must report there. The manual lists these
// versions.
type build struct {
	release neighbor.Release
	version string
}

// check is an assertion of a single row. nodes has the neighbor of each node.
type check func(c *fixture.Cluster, nodes []*neighbor.Neighbor)

type row struct {
	program neighbor.Program
	// builds has one entry for each node. The scenario is symmetric, so one cluster can test two releases.
	builds [2]build
	// checkEffect shows that the program has its usual effect. It runs before the installation and after the uninstall.
	checkEffect check
	// finally runs once, before the uninstall.
	finally []check
}

func bothReleases(debian12, debian13 string) [2]build {
	return [2]build{{neighbor.Debian12, debian12}, {neighbor.Debian13, debian13}}
}

// TestKithWorksBeside gives each program its own cluster, because the rules that Kith adds for one program could hide
// a fault beside another.
func TestKithWorksBeside(t *testing.T) {
	for _, r := range []row{
		{program: neighbor.Firewalld, builds: bothReleases("1.3.", "2.3."), checkEffect: checkFirewallsFilter, finally: []check{checkFirewalldRemedy}},
		{program: neighbor.UFW, builds: bothReleases("ufw 0.36", "ufw 0.36"), checkEffect: checkFirewallsFilter, finally: []check{checkUFWRules}},
		{program: neighbor.Networkd, builds: bothReleases("systemd 252", "systemd 257"), checkEffect: checkRoutesAreManaged},
		{program: neighbor.NetworkManager, builds: bothReleases("1.42.", "1.52."), checkEffect: checkRoutesAreManaged},
		{program: neighbor.Docker, builds: bothReleases("Docker version 20.10.", "Docker version 26.1."), checkEffect: checkDockerForwards,
			finally: []check{checkDockerForwards}},
	} {
		t.Run(string(r.program), r.run)
	}
}

func (r row) run(t *testing.T) {
	c := fixture.StartForInstaller(t, matrix.Spec("beside"))
	var nodes []*neighbor.Neighbor
	for i, b := range r.builds {
		n := neighbor.Start(c, i, r.program, b.release)
		if got := n.Version(); !strings.HasPrefix(got, b.version) {
			t.Fatalf("got %s %q on %s, want %q", r.program, got, n.Node, b.version)
		}
		n.Open(fmt.Sprint(echo.NodePort, "/tcp"), fmt.Sprint(echo.NodePort, "/udp"))
		nodes = append(nodes, n)
	}
	servers := &echo.Cluster{Cluster: c}
	for _, n := range nodes {
		serveNodePorts(servers, n.Node)
	}
	r.checkEffect(c, nodes)
	matrix.Run(c, matrix.Environment{
		// The Enforced conditions then depend on the agents' messages inside the tunnel.
		Config:  "policy: {directDigests: true}",
		Check:   func(*fixture.Cluster) { checkAllPaths(servers) },
		Disturb: func(*fixture.Cluster) { reloadAndReboot(servers, nodes) },
		Finally: func(*fixture.Cluster) {
			for _, check := range r.finally {
				check(c, nodes)
			}
		},
	})
	r.checkEffect(c, nodes)
}

func serveNodePorts(c *echo.Cluster, node string) {
	c.StartEchoServer(fixture.NodeNetns(node), sshPort)
	c.StartEchoServer(fixture.NodeNetns(node), unlistedPort)
}

// reloadAndReboot reloads the program on all nodes, which must neither break a connection nor expose one. It then
// reboots the worker.
func reloadAndReboot(c *echo.Cluster, nodes []*neighbor.Neighbor) {
	streams := c.OpenStreams()
	c.CheckNoCleartext("during a reload", func() {
		for _, n := range nodes {
			c.Must(n.Reload())
		}
	})
	c.CheckStreamsSurvive("a reload", streams)
	matrix.AwaitFeatures(c.Cluster)
	checkAllPaths(c)

	matrix.Reboot(c.Cluster)
	c.Must(nodes[1].Boot())
	serveNodePorts(c, nodes[1].Node)
	c.ServeEchoOn(c.Servers[1])
}

// checkAllPaths requires every kind of connection between two nodes to work, and kith status to have no warning. SSH
// stands for the ports that are exempt from node encryption.
func checkAllPaths(c *echo.Cluster) {
	if c.Servers == nil {
		c.StartServers()
	}
	paths := c.AllPaths()
	c.ForEachPair(func(from, to *echo.Node) {
		paths = append(paths, tcpPaths(fixture.NodeNetns(from.Name), to.Addresses, sshPort)...)
		paths = append(paths, tcpPaths(from.PodNetns, to.Addresses, sshPort)...)
	})
	c.AwaitPaths(paths)
	c.AwaitPeers("kith status reports no problem", echo.IsFullyEncrypted)
}

func tcpPaths(clientNetns string, ips []netip.Addr, port uint16) (paths []echo.Path) {
	for _, ip := range ips {
		to := netip.AddrPortFrom(ip, port)
		paths = append(paths, echo.Path{Name: fmt.Sprint(clientNetns, " to ", to), ClientNetns: clientNetns, Network: "tcp", To: to})
	}
	return paths
}

func checkFirewallsFilter(c *fixture.Cluster, _ []*neighbor.Neighbor) {
	var ips []netip.Addr
	for _, n := range c.Members {
		ips = append(ips, n.Addresses...)
	}
	(&echo.Cluster{Cluster: c}).AwaitPaths(tcpPaths(c.OutsideNetns(), ips, sshPort))
	if blocked, _ := echo.ExchangeAll(tcpPaths(c.OutsideNetns(), ips, unlistedPort)); len(blocked) != len(ips) {
		c.T.Errorf("the firewalls block %v, want port %d on all of %v", blocked, unlistedPort, ips)
	}
}

// checkRoutesAreManaged requires the network manager's default route. The lab's route has another protocol.
func checkRoutesAreManaged(c *fixture.Cluster, nodes []*neighbor.Neighbor) {
	for i := range nodes {
		fixture.CheckContains(c.T, c.RunOnNode(i, "ip route show default"), "proto static")
	}
}

// checkDockerForwards requires that FORWARD drops by default, and that each node reaches the other's container.
func checkDockerForwards(c *fixture.Cluster, nodes []*neighbor.Neighbor) {
	for i, n := range nodes {
		fixture.CheckContains(c.T, n.MustRun("iptables -S FORWARD"), "-P FORWARD DROP")
		n.MustRun(fmt.Sprintf("curl -fsS -m 60 http://%s:%d/hostname", c.Members[1-i].Addresses[0], neighbor.DockerPort))
	}
}
