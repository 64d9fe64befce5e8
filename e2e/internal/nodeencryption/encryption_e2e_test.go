//go:build e2e

package nodeencryption

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// fromNodeOnlyPolicy admits only the two IPs of one node. That also admits the node's pods to a hostPort, because their
// traffic to other nodes is masqueraded to the node's IPs.
const fromNodeOnlyPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: from-node, namespace: default}
spec:
  podSelector: {matchLabels: {app: pod-1}}
  ingress: [{from: [{ipBlock: {cidr: %s/32}}, {ipBlock: {cidr: "%s/128"}}]}]
`

// TestNodeTrafficIsEncryptedOnlyWithEncryptNodes turns the setting encryptNodes on and off on a dual-stack cluster,
// whose first node runs the control plane.
func TestNodeTrafficIsEncryptedOnlyWithEncryptNodes(t *testing.T) {
	l := echo.NewCluster(fixture.Start(t, cluster.Spec{Name: "crypt", Nodes: 3, Stack: cluster.Dual, Proxy: cluster.Proxy(os.Getenv("KITH_E2E_PROXY"))}))
	l.Must(l.InstallKith(t.Context()))
	l.StartServers()
	first, worker := l.Servers[0], l.Servers[2]
	toHost := fmt.Sprintf("why node/%s node/%s:%d", first.Name, worker.Name, echo.NodePort)
	podToHost := fmt.Sprintf("why default/pod-0 node/%s:%d", worker.Name, echo.NodePort)
	l.CheckOnlyNodeTrafficIsCleartext()
	checkSourceIPIsNodeIP(l, first, worker)
	checkIPBlockVerdicts(l)
	checkPrivilegedPort(l, worker, first, 830)
	l.AwaitKith(toHost, 0, "gets through", "Encrypted: no")
	l.AwaitKith(podToHost, 0, "gets through", "Encrypted: yes")

	streams := l.OpenStreams()
	l.ReconfigureAgents("encryptNodes: true")
	l.AwaitPeers("node traffic is encrypted", echo.IsFullyEncrypted)
	l.CheckStreamsSurvive("turning encryption on", streams)
	l.CheckNoCleartext("with empty neighbor tables", func() {
		for _, m := range l.Servers {
			l.MustExec(m.Name, "ip", "neighbor", "flush", "all", "nud", "all", "dev", "eth0")
		}
	})
	checkSourceIPIsNodeIP(l, first, worker)
	checkOwnNodePortKeepsNodeIP(l, first, worker)
	checkIPBlockVerdicts(l)
	checkPrivilegedPort(l, worker, first, 840)
	checkFloatingIPReachable(l, first, worker)
	checkForeignRoutingRules(l, worker)
	// One of the foreign rules makes Kith drop node traffic on purpose, rather than send it unencrypted. This call
	// resets the recorded gaps, so that the pause does not count in the next measurement.
	l.CheckStreamsSurvive("foreign routing rules", streams)
	l.AwaitKith(toHost, 0, "gets through", "Encrypted: yes")
	l.AwaitKith(fmt.Sprintf("why default/pod-2 node/%s:6443", first.Name), 0, "gets through", "Encrypted: no")
	l.AwaitKith("status", fixture.AnyExitCode, "6 of 6 also encrypt traffic to node IPs")
	l.CheckNoCleartext("during an agent restart", func() { l.ReconfigureAgents("encryptNodes: true") })
	l.CheckStreamsSurvive("an agent restart", streams)
	l.CheckNoCleartext("during a key rotation", l.RotateKeys)
	l.CheckStreamsSurvive("a key rotation", streams)
	l.CheckNoCleartext("after the devices were deleted", func() {
		l.MustExec(worker.Name, "sh", "-c", "ip link delete kith0; ip link delete kith1")
		l.AwaitPeers("the devices are back", echo.IsFullyEncrypted)
	})

	// Boot protection would keep the node from its proxy, whose port is not exempt. The stage boot tests that guard.
	l.ReconfigureAgents("encryptNodes: true\nbootProtection: false")
	streams = echo.StreamsWithoutNode(streams, worker.Name)
	rebootBehindProxy(l, worker, first)
	l.AwaitPeers("the rebooted node has rejoined", echo.IsFullyEncrypted)
	l.CheckNoCleartext("after a reboot", func() {})
	l.MustExec(worker.Name, "sh", "-c", "rm -rf /var/lib/kith/*")
	l.Must(l.PowerCycle(worker.Name))
	l.EnableStrictRPFilter(worker.Name)
	l.AwaitKith("status", fixture.AnyExitCode, "SigningKeyChanged")
	l.Await("the new key is accepted", func() error { _, err := l.KithOutput("mesh", "accept", worker.Name); return err })
	l.ServeEchoOn(worker) // the node starts no pod until its key is accepted
	l.CheckNoCleartext("after a node lost its state", func() {})

	l.ReconfigureAgents("encryptNodes: false")
	l.CheckStreamsSurvive("turning encryption off", streams)
	l.AwaitKith("status", fixture.AnyExitCode, "6 of 6 also encrypt pods' connections to node IPs")
	l.CheckOnlyNodeTrafficIsCleartext()

	l.ReconfigureAgents("encryptPodsToNodes: false")
	l.AwaitKith(podToHost, 0, "gets through", "Encrypted: no")
	l.AwaitPaths(l.AllPaths())
	for _, m := range l.Servers {
		if left := l.MustExec(m.Name, "sh", "-c", "ip rule; ip -6 rule; ip route show table all"); strings.Contains(left, " 795") || strings.Contains(left, "goto") {
			t.Errorf("%s still has rules or routes for node traffic:\n%s", m.Name, left)
		}
	}
}

// checkSourceIPIsNodeIP checks that a server on the node to sees the IP of the node from as the source, for clients in
// that node's host network and in its pod.
func checkSourceIPIsNodeIP(c *echo.Cluster, from, to *echo.Node) {
	c.T.Helper()
	for family, want := range from.Addresses {
		for _, namespace := range []string{fixture.NodeNetns(from.Name), from.PodNetns} {
			r := echo.Path{Name: "source", ClientNetns: namespace, Network: "tcp", To: netip.AddrPortFrom(to.Addresses[family], echo.NodePort)}
			c.Await(fmt.Sprint("the server sees ", want), func() error {
				if got, err := r.Exchange(); got != want {
					return fmt.Errorf("it sees %s (%v)", got, err)
				}
				return nil
			})
		}
	}
}

// checkOwnNodePortKeepsNodeIP checks that the pod on the node to sees the IP of the node from, when that node connects
// to its own NodePort.
func checkOwnNodePortKeepsNodeIP(c *echo.Cluster, from, to *echo.Node) {
	c.T.Helper()
	for _, r := range echo.PathsToOwnNodePort(from, to) {
		c.Await(fmt.Sprint("the pod sees ", r.To.Addr()), func() error {
			if got, err := r.Exchange(); got != r.To.Addr() {
				return fmt.Errorf("it sees %s (%v)", got, err)
			}
			return nil
		})
	}
	c.AwaitKith(fmt.Sprintf("why node/%s node/%[1]s:%d", from.Name, echo.PodNodePortBase+to.Index), 0, "gets through")
}

// checkIPBlockVerdicts checks that a policy with an ipBlock for one node admits that node's clients to a hostPort and
// through its own NodePort, and denies the clients on another node.
func checkIPBlockVerdicts(c *echo.Cluster) {
	c.T.Helper()
	toPod := func(from *echo.Node) (all []echo.Path) {
		for _, r := range echo.PathsBetween(from, c.Servers[1]) {
			if r.To.Port() == echo.HostPort {
				all = append(all, r)
			}
		}
		return append(all, echo.PathsToOwnNodePort(from, c.Servers[1])...)
	}
	c.Must(c.Apply(c.T.Context(), fmt.Sprintf(fromNodeOnlyPolicy, c.Servers[0].Addresses[0], c.Servers[0].Addresses[1])))
	c.Await("the policy denies the other node", func() error {
		denied := toPod(c.Servers[2])
		if failed, _ := echo.ExchangeAll(denied); len(failed) < len(denied) {
			return fmt.Errorf("%d of %d routes are denied", len(failed), len(denied))
		}
		return nil
	})
	c.AwaitPaths(toPod(c.Servers[0]))
	c.MustKubectl("delete", "networkpolicy", "from-node")
	c.AwaitPaths(toPod(c.Servers[2]))
}
