//go:build e2e

package adopt

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
)

// TestUninstallNamesBrokenAgentAndReinstallKeepsConfig removes Kith from an encrypted cluster in which one agent
// rejects the configuration, and installs it again.
func TestUninstallNamesBrokenAgentAndReinstallKeepsConfig(t *testing.T) {
	c := newTestCluster(t, 2, cluster.IPv4).withCheckoutBuild()
	c.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	c.waitForNodes()
	c.runKith(0, "install", "--skip-preflight", "--image", c.image, "--config", writeTempFile(t, "encryptNodes: true"))

	c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", `{"data": {"kith.yaml": "{encryptNodes: true, wireguard: {rotation: 7d}}"}}`)
	c.MustKubectl("-n", "kith-system", "delete", strings.TrimSpace(c.agentPods()[1]))
	eventually(t, func() error {
		if out, _ := c.tryKith("status"); !strings.Contains(out, "wireguard.rotation") {
			return fmt.Errorf("kith status does not name the invalid key:\n%s", out)
		}
		return nil
	})
	for range 2 { // Helm's hook is retried
		checkContains(t, c.runKith(1, "uninstall", "--prepare", "--yes", "--timeout=10s"), "the agents on "+c.nodeName(1)+" have not confirmed")
	}

	c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", `{"data": {"kith.yaml": "encryptNodes: true"}}`)
	c.MustKubectl("-n", "kith-system", "delete", strings.TrimSpace(c.agentPods()[1]))
	c.kubectlWithTimeout("-n", "kith-system", "wait", "pod", "-l", "app.kubernetes.io/name=kith", "--for=jsonpath={.status.phase}=Running")
	c.runKith(0, "uninstall", "--yes")
	checkContains(t, c.runKith(1, "install", "--image", c.image, "--config", writeTempFile(t, "logLevel: debug")), "omits encryptNodes")
	checkContains(t, c.runKith(0, "install", "--skip-preflight", "--image", c.image), "earlier installation (encryptNodes: true)", "Kith is ready")
	checkContains(t, c.runKith(0, "config", "view"), "encryptNodes: true")
	c.checkNoLeftovers("kith install", "configmap/kith-uninstall")
}
