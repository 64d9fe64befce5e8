//go:build e2e

package preflight

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestFirstInstallationNamesTheCause runs the CLI on the external host, in networks that are common at home.
func TestFirstInstallationNamesTheCause(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "preflt", Nodes: 2})
	l.CLI.Outside = true
	l.Step("machine in a pod CIDR", checkMachineInPodCIDR)
	l.Step("shared node IP", checkSharedNodeIP)
	l.Step("no route to a node", checkNoRouteToNode)
	l.Step("no route to the Service range", checkNoRouteToServices)
	l.Step("connections of deleted pods", checkConnectionsOfDeletedPods)
}

// withOutsideChange runs a script in the external host's network, and another when the test ends.
func withOutsideChange(c *fixture.Cluster, change, revert string) {
	run := func(script string) {
		if out, err := c.OutsideCommand(context.WithoutCancel(c.T.Context()), "sh", "-ec", script).CombinedOutput(); err != nil {
			c.T.Fatalf("%s: %v: %s", script, err, out)
		}
	}
	run(change)
	c.T.Cleanup(func() { run(revert) })
}

// checkMachineInPodCIDR gives the external host a second IP, which the control plane reaches by its default route.
func checkMachineInPodCIDR(c *fixture.Cluster) {
	cidr := netip.MustParsePrefix(c.MustKubectl("get", "node", c.NodeName(1), "-o", "jsonpath={.spec.podCIDR}"))
	home, router, server := cidr.Addr().Next().Next(), c.OutsideAddresses()[0], c.Members[0].Addresses[0]
	c.WithNodeChange(0, fmt.Sprint("ip route replace default via ", router), fmt.Sprint("ip route replace default via ", c.MachineAddresses()[0]))
	withOutsideChange(c, fmt.Sprintf("ip address add %s/32 dev eth0", home), fmt.Sprintf("ip address delete %s/32 dev eth0", home))
	sendFromHome := func(c *fixture.Cluster) {
		withOutsideChange(c, fmt.Sprintf("ip route add %s dev eth0 src %s", server, home), fmt.Sprint("ip route delete ", server))
	}
	translateTo := func(c *fixture.Cluster, ip netip.Addr) {
		withOutsideChange(c, fmt.Sprintf("nft 'table ip router { chain nat { type nat hook postrouting priority 100; ip daddr %s snat to %s; }; }'", server, ip), "nft delete table ip router")
	}
	checkStops := func(c *fixture.Cluster) {
		fixture.CheckContains(c.T, c.RunKith(1, "install", "--image", c.Image, preflightTimeout),
			"error PodCIDRCoversHost: "+home.String(), cidr.String()+"] of node "+c.NodeName(1), "nothing was changed")
	}
	c.Step("hidden by NAT", func(c *fixture.Cluster) { sendFromHome(c); translateTo(c, router); c.CheckPreflight(0, nil) })
	c.Step("routed", func(c *fixture.Cluster) { sendFromHome(c); checkStops(c) })
	c.Step("virtual machine behind that IP", func(c *fixture.Cluster) { translateTo(c, home); checkStops(c) })
}

// checkSharedNodeIP registers a Node without a kubelet that has the IP of another node.
func checkSharedNodeIP(c *fixture.Cluster) {
	c.MustApply("{apiVersion: v1, kind: Node, metadata: {name: twin}}")
	defer c.MustKubectl("delete", "node", "twin")
	c.MustKubectl("patch", "node", "twin", "--subresource=status", "-p", fmt.Sprintf(`{"status": {"addresses": [{"type": "InternalIP", "address": "%s"}]}}`, c.Members[1].Addresses[0]))
	out := c.RunKith(1, "preflight", "--image", c.Image, preflightTimeout)
	fixture.CheckContains(c.T, out, "error NodeAddressRefused", "InternalIP of node "+c.NodeName(1), "--node-ip")
	if strings.Contains(out, "PodCIDRRejected") {
		c.T.Error("got PodCIDRRejected, want no word about pod CIDRs")
	}
}

func checkNoRouteToNode(c *fixture.Cluster) {
	rule := fmt.Sprintf("to %s ipproto udp unreachable", c.Members[1].Addresses[0])
	c.WithNodeChange(0, "ip rule add "+rule, "ip rule delete "+rule)
	fixture.CheckContains(c.T, c.RunKith(1, "preflight", "--image", c.Image, preflightTimeout), "these nodes: network is unreachable", "Remedy: Add a route")
}

func checkNoRouteToServices(c *fixture.Cluster) {
	c.RunOnNode(1, "ip route delete default")
	out := fixture.UnwrapLines(c.RunKith(1, "install", "--image", c.Image, "--timeout=45s"))
	fixture.CheckContains(c.T, out, "APIServerUnreachable", "network is unreachable", "no usable route to 10.96.0.1")
	if strings.Contains(out, "check kube-proxy") {
		c.T.Error("got the advice to check kube-proxy, want only that for the route")
	}
	c.RunOnNode(1, "ip route add 10.96.0.0/16 dev eth0")
	fixture.CheckContains(c.T, c.RunKith(0, "install", "--image", c.Image), "0 errors, 0 warnings", "Kith is ready")
}

// checkConnectionsOfDeletedPods reinstalls Kith while the API server has connections that CoreDNS could not close. Only
// a pod on the API server's node connects from its own IP.
func checkConnectionsOfDeletedPods(c *fixture.Cluster) {
	c.MustKubectl("cordon", c.NodeName(1))
	c.MustKubectl("-n", "kube-system", "rollout", "restart", "deployment/coredns")
	c.MustKubectl("-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=180s")
	c.MustKubectl("uncordon", c.NodeName(1))
	c.RunKith(0, "uninstall", "--cleanup", "--yes", "--image", c.Image)
	c.MustKubectl("-n", "kube-system", "delete", "pods", "-l", "k8s-app=kube-dns", "--force", "--grace-period=0")
	fixture.CheckContains(c.T, c.RunKith(0, "install", "--image", c.Image), "warning PodCIDRCoversHost", "a deleted pod", "Kith is ready")
}
