//go:build e2e

package addons

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// Host numbers on the node network.
const (
	firstOfNodeCIDR = 8 // of a /29
	loadBalancer    = 100
	newClient       = 181 // sends its first request after the policies are enforced
	recordedClient  = 200 // the external host's own address
)

func address(c *fixture.Cluster, host int) string { return fmt.Sprintf("10.89.%d.%d", c.Index, host) }

func nodeCIDR(c *fixture.Cluster) string { return address(c, firstOfNodeCIDR) + "/29" }

func workers(c *fixture.Cluster) []string { return []string{c.NodeName(1), c.NodeName(2)} }

func addonNamespaces() []string {
	return []string{"metallb-system", "traefik", "monitoring", "kube-system"}
}

// startCluster starts nodes with Kith, the add-ons and the shop. As with kubeadm, ordinary pods avoid the control plane's
// node if there are others. That node announces the load balancer IP, so that a recording sees only forwarded clients.
func startCluster(t *testing.T, nodes int, settings ...string) *fixture.Cluster {
	images, err := fixture.NewBuilder(t).AddonImages(t.Context())
	fixture.Must(t, err)
	c := fixture.Start(t, cluster.Spec{Name: "addons", Nodes: nodes})
	c.WaitForNodes()
	if nodes > 1 {
		c.MustKubectl("taint", "node", c.NodeName(0), "node-role.kubernetes.io/control-plane:NoSchedule")
	}
	c.Must(c.InstallKith(t.Context(), append(settings, "flows: {history: true}")...))
	installAddons(c, images)
	return c
}

func installAddons(c *fixture.Cluster, images []string) {
	for _, archive := range images {
		c.Must(c.LoadImageArchive(c.T.Context(), archive))
	}
	crds, err := c.Builder.MetalLBCRDs(c.T.Context())
	c.Must(err)
	c.MustKubectl("apply", "-k", crds)
	for _, name := range []string{"metallb", "traefik", "prometheus", "metrics-server", "shop"} {
		c.MustApply(readManifest(c, name))
	}
	awaitRollouts(c)
	c.MustApply(addressPool(address(c, loadBalancer) + "/32"))
	announceFrom(c, c.NodeName(0))
	_, err = c.OutsideRun(c.T.Context(), "ip", "address", "add", address(c, newClient)+"/24", "dev", "eth0")
	c.Must(err)
}

func readManifest(c *fixture.Cluster, name string) string {
	text, err := os.ReadFile(filepath.Join("testdata", name+".yaml"))
	c.Must(err)
	return strings.ReplaceAll(string(text), "AGNHOST", artifacts.AgnhostImage)
}

func awaitRollouts(c *fixture.Cluster) {
	for _, namespace := range addonNamespaces() {
		c.KubectlWithTimeout("-n", namespace, "rollout", "status", "deployment,daemonset")
	}
}

func addressPool(addresses string) string {
	return fmt.Sprintf(`
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: lan, namespace: metallb-system}
spec: {addresses: [%q]}
`, addresses)
}

// announceFrom lets MetalLB choose one of the nodes for the load balancer IP, and waits until clients use that node.
func announceFrom(c *fixture.Cluster, nodes ...string) (chosen string) {
	c.MustApply(fmt.Sprintf(`
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: lan, namespace: metallb-system}
spec: {nodeSelectors: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%s]}]}]}
`, strings.Join(nodes, ", ")))
	return awaitAnnouncer(c, nodes...)
}

// awaitAnnouncer waits until the external host resolves the load balancer IP to one of the nodes, and returns that node.
func awaitAnnouncer(c *fixture.Cluster, nodes ...string) (announcer string) {
	// A datagram to the discard port makes the host resolve the IP, and reaches no pod.
	const script = `echo > /dev/udp/$0/9; ip neighbor show $0`
	c.Await(fmt.Sprint("one of ", nodes, " has the load balancer IP"), func() error {
		neighbor, err := c.OutsideRun(c.T.Context(), "bash", "-c", script, address(c, loadBalancer))
		for _, announcer = range nodes {
			if mac := c.MustExec(announcer, "cat", "/sys/class/net/eth0/address"); strings.Contains(neighbor, strings.TrimSpace(mac)) {
				return nil
			}
		}
		return fmt.Errorf("got the neighbor entry %q (%v)", neighbor, err)
	})
	return announcer
}
