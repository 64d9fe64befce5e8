//go:build e2e

package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestUninstallNamesBrokenAgentAndReinstallKeepsConfig removes Kith from an encrypted cluster in which one agent
// rejects the configuration, and installs it again.
func TestUninstallNamesBrokenAgentAndReinstallKeepsConfig(t *testing.T) {
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "rollout", Nodes: 2})
	c.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	c.RunKith(0, "install", "--skip-preflight", "--image", c.Image, "--config", fixture.WriteTempFile(t, "encryptNodes: true"))

	c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", `{"data": {"kith.yaml": "{encryptNodes: true, wireguard: {rotation: 7d}}"}}`)
	c.MustKubectl("-n", "kith-system", "delete", strings.TrimSpace(agentPods(c)[1]))
	fixture.Eventually(t, func() error {
		if out, _ := c.TryKith("status"); !strings.Contains(out, "wireguard.rotation") {
			return fmt.Errorf("kith status does not name the invalid key:\n%s", out)
		}
		return nil
	})
	for range 2 { // Helm retries its hook, and the second run must fail too
		fixture.CheckContains(t, c.RunKith(1, "uninstall", "--prepare", "--yes", "--timeout=10s"), "the agents on "+c.NodeName(1)+" have not confirmed")
	}

	c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", `{"data": {"kith.yaml": "encryptNodes: true"}}`)
	c.MustKubectl("-n", "kith-system", "delete", strings.TrimSpace(agentPods(c)[1]))
	c.KubectlWithTimeout("-n", "kith-system", "wait", "pod", "-l", "app.kubernetes.io/name=kith", "--for=jsonpath={.status.phase}=Running")
	c.RunKith(0, "uninstall", "--yes")
	fixture.CheckContains(t, c.RunKith(1, "install", "--image", c.Image, "--config", fixture.WriteTempFile(t, "logLevel: debug")), "omits encryptNodes")
	fixture.CheckContains(t, c.RunKith(0, "install", "--skip-preflight", "--image", c.Image), "earlier installation (encryptNodes: true)", "Kith is ready")
	fixture.CheckContains(t, c.RunKith(0, "config", "view"), "encryptNodes: true")
	c.CheckNoLeftovers("kith install", "configmap/kith-uninstall")
}
