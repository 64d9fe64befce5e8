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

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// TestReleasedObjectsKeepTheirEffect creates a confirmed NodeFirewall and an EgressGateway under the release, and
// upgrades one node at a time.
func TestReleasedObjectsKeepTheirEffect(t *testing.T) {
	const serverPort, gateway = 9000, 1
	c := &testCluster{Cluster: fixture.Start(t, cluster.Spec{Name: "fwup", Nodes: 3, Stack: cluster.IPv4})}
	c.installRelease(artifacts.LatestRelease())
	c.unlistedIPs = c.SpareAddresses(0)
	c.onOutside(fmt.Sprintf("ip address add %s dev eth0", c.unlistedIPs[0]))
	server, source := netip.AddrPortFrom(c.OutsideAddresses()[0], serverPort), c.SpareAddresses(1)[0]
	c.RunOnNode(gateway, fmt.Sprintf("ip address add %s dev eth0", source))
	c.serve(c.OutsideNetns(), serverPort)
	sources := c.LogSources(serverPort)

	c.MustApply(fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: client}, spec: {destinations: [%s/32], nodes: [%s], addresses: [%s],
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {egress: client}}}}}}`, server.Addr(), c.NodeName(gateway), source))
	var pods []string
	for i, node := range c.Members {
		name := fmt.Sprint("client-", i)
		c.MustApply(strings.Replace(fixture.IdlePod(name, node.Name), "labels: {", "labels: {egress: client, ", 1))
		pods = append(pods, c.PodNetns(node.Name, name))
		c.serve(fixture.NodeNetns(node.Name), 22, 80, 9000)
	}
	c.MustKubectl("apply", "-f", c.firewallFile("web", c.restrictedSpec()))
	c.awaitReasons("web", "Accepted Enforced Unconfirmed")
	c.MustKubectl("annotate", "nodefirewall", "web", regexp.MustCompile(`kith.network/management-confirmed=\w+`).FindString(c.MustKubectl("get", "nodefirewall", "web", "-o", "jsonpath={.status}")))
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	c.MustKubectl("wait", "--for=condition=Available", "--timeout=5m", "egressgateway/client")

	var open []net.Conn
	for _, pod := range pods {
		c.Await("the pod reaches the server", func() error { return checkConnects(pod, netip.Addr{}, server, true) })
		c.Must(nsenter.Path(pod, func() error {
			conn, err := net.Dial("tcp", server.String())
			open = append(open, conn)
			return err
		}))
	}
	requireEffect := func() {
		t.Helper()
		for i, node := range c.Members {
			c.requireScan(node.Addresses[0], 80, 443)
			c.Await("new connections work", func() error {
				return errors.Join(checkConnects(c.OutsideNetns(), server.Addr(), c.nodePort(i, 22), true), checkConnects(pods[i], netip.Addr{}, server, true))
			})
			if !echoes(open[i], fixture.WaitTimeout) {
				t.Fatalf("the open connection of the pod on %s was lost", node.Name)
			}
		}
		if others := sources.UnexpectedSources(source); len(others) > 0 {
			t.Fatalf("the server saw packets from %q, want only %s", others, source)
		}
	}
	requireEffect()

	c.LoadKith()
	manifest, err := os.ReadFile(c.DeployFile("kith.yaml"))
	c.Must(err)
	c.MustApply(strings.Replace(string(manifest), "type: RollingUpdate\n    rollingUpdate:\n", "type: OnDelete\n    rollingUpdate:\n", 1))
	c.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith-wireguard", "--timeout=5m")
	for i, node := range []int{2, gateway, 0} { // a new source with an old gateway, and then an old source with a new one
		c.MustKubectl("-n", "kith-system", "delete", "pods", "-l", "app.kubernetes.io/name=kith", "--field-selector", "spec.nodeName="+c.NodeName(node))
		c.AwaitKubectlOutput("-n kith-system get daemonset kith -o jsonpath={.status.updatedNumberScheduled}/{.status.numberReady}", fmt.Sprint(i+1, "/3"))
		c.awaitReasons("web", "Accepted Enforced Confirmed")
		c.MustKubectl("wait", "--for=condition=Available", "--timeout=5m", "egressgateway/client")
		requireEffect()
	}

	t.Log("the old confirmation also covers a longer list")
	c.AwaitKubectlOutput("get nodefirewall web -o jsonpath={.status.confirmed.from}", server.Addr().String())
	c.MustKubectl("apply", "-f", c.firewallFile("web", strings.Replace(c.restrictedSpec(), "from: [", "from: [198.51.100.0/24, ", 1)))
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	requireEffect()
}

func (c *testCluster) installRelease(release artifacts.Release) {
	ctx, dir := c.T.Context(), c.T.TempDir()
	archive, err := c.Builder.ReleaseImage(ctx, release)
	c.Must(errors.Join(err, c.Builder.ExportCommit(ctx, release.Commit, dir, "deploy/kith.yaml")))
	c.Must(c.Install(ctx, archive, filepath.Join(dir, "deploy", "kith.yaml")))
}
