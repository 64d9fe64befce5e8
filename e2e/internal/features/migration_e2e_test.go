//go:build e2e

package features

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// webDaemonSet runs a pod on each node that serves the MTU of its interface. The MTU shows whether flannel or Kith set
// up the pod.
const webDaemonSet = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: ` + artifacts.BusyboxImage + `
        command: [sh, -c, "cat /sys/class/net/eth0/mtu >/dev/shm/mtu && exec httpd -f -h /dev/shm"]
`

func checkPreflight(c *fixture.Cluster) {
	c.WithInputRule(1, "site", "udp dport 51821 drop")
	c.CheckPreflight(1, []fixture.ExpectedProblem{
		{Code: "MigrationRequired", Detail: "flannel"},
		{Code: "PortBlocked", Node: c.NodeName(0), Detail: "UDP port 51821 of node " + c.NodeName(1)},
	})
}

// migrate moves the nodes from flannel to Kith one at a time, and checks that their pods connect after each node.
func migrate(c *fixture.Cluster, config string) {
	c.MustApply(webDaemonSet)
	awaitWebPod(c, 1, true)
	c.RunKith(0, "migrate", "--yes", "--image", c.Image, "--config", fixture.WriteTempFile(c.T, config), "--node", c.NodeName(1))
	awaitWebPod(c, 1, false)
	awaitWebPod(c, 0, true)
	c.MustKith("migrate --yes", 0, "All nodes use Kith")
	c.KubectlWithTimeout("-n", "kube-flannel", "delete", "daemonset", "kube-flannel-ds", "--cascade=foreground")
	c.RunKith(0, "migrate", "finish", "--yes")
	awaitWebPod(c, 0, false)
	c.CheckNoFlannelLeftovers()
}

// awaitWebPod waits until the web pod of the other node reaches the web pod of the given node, on the wanted plugin.
func awaitWebPod(c *fixture.Cluster, node int, wantFlannel bool) {
	c.T.Helper()
	podField := func(node int, field string) string {
		return c.MustKubectl("get", "pods", "-l", "app=web", "--field-selector=spec.nodeName="+c.NodeName(node), "-o", "jsonpath={.items[*]."+field+"}")
	}
	c.Await(fmt.Sprintf("the pod on %s responds (flannel: %t)", c.NodeName(node), wantFlannel), func() error {
		ip, err := netip.ParseAddr(podField(node, "status.podIP"))
		if err != nil {
			return err
		}
		mtu, err := c.Kubectl(c.T.Context(), "exec", podField(1-node, "metadata.name"), "--", "timeout", "5", "wget", "-qO-", fmt.Sprintf("http://%s/mtu", ip))
		if err != nil || (strings.TrimSpace(mtu) == fixture.FlannelMTU) != wantFlannel {
			return fmt.Errorf("got the MTU %q (%v)", mtu, err)
		}
		return nil
	})
}
