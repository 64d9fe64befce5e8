//go:build e2e

package neighbors

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/neighbor"
)

// runRemedies waits until kith status fails with the given text, and runs the commands that it prints on n.
func runRemedies(c *fixture.Cluster, n *neighbor.Neighbor, text string) {
	c.T.Helper()
	status := c.AwaitKith("status", 1, text)
	c.T.Log(status)
	for _, command := range regexp.MustCompile(`Run on the node: (.*)`).FindAllStringSubmatch(status, -1) {
		n.MustRun(command[1])
	}
	awaitNoProblem(c, "FirewallDrops")
}

// awaitNoProblem waits until kith status succeeds, and prints no code with the given prefix.
func awaitNoProblem(c *fixture.Cluster, prefix string) {
	c.T.Helper()
	c.Await("kith status does not report "+prefix, func() error {
		if out, code := c.TryKith("status"); code != 0 || strings.Contains(out, prefix) {
			return fmt.Errorf("got exit code %d:\n%s", code, out)
		}
		return nil
	})
}

// checkFirewalldRemedy makes each node trust only its own pod CIDRs, and runs the remedy. It then replaces the worker's
// Node, whose new pod CIDRs must work without another command.
func checkFirewalldRemedy(c *fixture.Cluster, nodes []*neighbor.Neighbor) {
	const podCIDRs, trusted = "-o=jsonpath={.spec.podCIDRs[*]}", "firewall-cmd --permanent --zone=trusted "
	for i, n := range nodes {
		for cidr := range strings.FieldsSeq(c.MustKubectl("get", "node", n.Node, podCIDRs)) {
			n.MustRun(trusted + "--add-source=" + cidr)
		}
		n.MustRun(trusted + "--remove-interface=kith+; firewall-cmd --reload")
		runRemedies(c, n, "drops traffic from the pods of "+nodes[1-i].Node)
	}

	worker := nodes[1].Node
	old := c.MustKubectl("get", "node", worker, podCIDRs)
	moveCoreDNSOff(c, worker)
	c.MustKubectl("delete", "node", worker)
	c.Must(c.PowerCycle(worker))
	c.Must(nodes[1].Boot())
	serveNodePorts(&echo.Cluster{Cluster: c}, worker)
	c.Await("the worker has other pod CIDRs", func() error {
		if got, err := c.Kubectl(c.T.Context(), "get", "node", worker, podCIDRs); err != nil || got == "" || got == old {
			return fmt.Errorf("got %q (%v)", got, err)
		}
		return nil
	})
	// firewalld starts after kube-proxy here, unlike on a real host. It can cut kube-proxy's connection to the API
	// server, and kube-proxy then needs 45 s to reconnect.
	c.Await("the worker has kube-proxy's rules", func() error {
		_, err := c.ExecOutput(worker, "nft", "list", "table", "ip", "kube-proxy")
		return err
	})
	awaitNoProblem(c, "Firewall")
	c.RunKith(0, "test")
}

// moveCoreDNSOff cordons a node and replaces the CoreDNS pod, as a drain would, so that cluster DNS keeps working
// while the node is replaced.
func moveCoreDNSOff(c *fixture.Cluster, node string) {
	c.MustKubectl("cordon", node)
	c.KubectlWithTimeout("-n", "kube-system", "delete", "pod", "-l", "k8s-app=kube-dns")
	c.KubectlWithTimeout("-n", "kube-system", "rollout", "status", "deployment/coredns")
}

// checkUFWRules adds common ufw rules that conflict with Kith. kith status must report each, with a remedy that works.
func checkUFWRules(c *fixture.Cluster, nodes []*neighbor.Neighbor) {
	n := nodes[1]
	n.MustRun("ufw deny 7948/udp")
	c.AwaitKith("status", 1, "FirewallDropsNodeTraffic", "UDP port 7948")
	n.MustRun("ufw delete deny 7948/udp")

	bound := fmt.Sprintf("allow in on eth0 proto tcp to any port %d", unlistedPort)
	n.MustRun("ufw " + bound)
	runRemedies(c, n, fmt.Sprint("encrypted traffic from other nodes to TCP port ", unlistedPort))
	(&echo.Cluster{Cluster: c}).AwaitPaths(tcpPaths(fixture.NodeNetns(nodes[0].Node), c.Members[1].Addresses, unlistedPort))
	n.MustRun("ufw delete " + bound)

	n.MustRun("ufw allow out on eth0; ufw default deny outgoing; ufw default reject routed")
	runRemedies(c, n, "the kubelet's probes")
	awaitNoProblem(c, "FirewallRuleBypassed")

	n.MustRun("ufw route deny to 192.0.2.1")
	c.Await("Kith's rules follow ufw's", func() error {
		rules := n.MustRun("iptables -S FORWARD")
		if strings.Index(rules, "kith+") < strings.Index(rules, "-j ufw-before-forward") { // that chain leads to ufw-user-forward
			return fmt.Errorf("got the rules\n%s", rules)
		}
		return nil
	})
	c.Must(n.Reload())
	awaitNoProblem(c, "Firewall")
	c.RunKith(0, "test")

	// The scenario compares the rules after the uninstall with those before the installation.
	n.MustRun(`ufw default allow outgoing; ufw default deny routed; ufw route delete deny to 192.0.2.1
		ufw show added | grep -E ' on (kith|eth0)' | sed 's/^ufw/ufw delete/' | sh -e`)
}
