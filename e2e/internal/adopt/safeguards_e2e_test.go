//go:build e2e

package adopt

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
)

func TestMistakesDoNotRemoveProtection(t *testing.T) {
	c := newTestCluster(t, 2, cluster.IPv4)
	c.Must(c.FenceHost())
	c.withCheckoutBuild()
	c.runKith(0, "install", "--skip-preflight", "--image", c.image, "--config", writeTempFile(t, "{encryptNodes: true, policy: {tenantAudit: false}, flows: {events: false}}"))
	c.checkTenantAuditIgnored()
	c.checkWideningEvents()
	c.checkRollbackRefused()
	c.checkLostConfigRecovered()
}

func (c *testCluster) awaitKubectlOutput(args string, wanted ...string) {
	c.T.Helper()
	eventually(c.T, func() error {
		out, err := c.Kubectl(c.T.Context(), strings.Fields(args)...)
		for _, want := range wanted {
			if !strings.Contains(out, want) {
				return fmt.Errorf("kubectl %s: got %q (%v), want %q", args, out, err, want)
			}
		}
		return nil
	})
}

// checkTenantAuditIgnored isolates one server for each annotation that would switch its policy off.
func (c *testCluster) checkTenantAuditIgnored() {
	const (
		pod = `{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, labels: {app: %[1]s}}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: web, image: %q, command: [httpd, -f, -h, /etc]}]}}`
		policy = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: %[1]s, annotations: {%s}}\nspec: {podSelector: {matchLabels: {app: %[1]s}}}"
	)
	annotations := map[string]string{
		"inherited": "", "audited": "kith.network/mode: audit",
		"expired":   `kith.network/mode: enforce, kith.network/enforce-until: "2000-01-01T00:00:00Z"`,
		"scheduled": `kith.network/mode: enforce, kith.network/enforce-from: "2200-01-01T00:00:00Z"`,
	}
	c.MustKubectl("annotate", "namespace", "default", "kith.network/mode=audit")
	c.apply(fmt.Sprintf(pod, "client", artifacts.BusyboxImage))
	for name, annotation := range annotations {
		c.apply(fmt.Sprintf(policy, name, annotation))
		c.apply(fmt.Sprintf(pod, name, artifacts.BusyboxImage))
	}
	c.MustKubectl("wait", "--for=condition=Ready", "--timeout=5m", "pod", "--all")
	connect := func(server string) error {
		ip := c.MustKubectl("get", "pod", server, "-o", "jsonpath={.status.podIP}")
		_, err := c.Kubectl(c.T.Context(), "exec", "client", "--", "timeout", "3", "wget", "-qO-", "http://"+ip+"/hosts")
		return err
	}
	for name := range annotations {
		if connect(name) == nil {
			c.T.Errorf("got a connection to pod %s, want its policy to be enforced", name)
		}
		checkContains(c.T, c.runKith(1, "why", "default/client", "default/"+name+":80"), "does not get through: default/"+name+" is isolated")
	}
	c.awaitKubectlOutput("get events --field-selector reason=AuditIgnored", "namespace/default", "networkpolicy/audited", "networkpolicy/expired", "networkpolicy/scheduled")
	checkContains(c.T, c.runKith(0, "status", "--wait"), "AuditIgnored")
	c.MustKubectl("create", "rolebinding", "tenant", "--clusterrole=edit", "--user=tenant")
	checkContains(c.T, c.runKith(1, "--as=tenant", "why", "default/client", "default/audited:80"), "assumed to be false")
	checkContains(c.T, c.runKith(2, "policy", "apply", "-f", writeTempFile(c.T, fmt.Sprintf(policy, "trial", ""))), "cannot be rolled back")
	c.MustKubectl("delete", "networkpolicies", "--all")
	for name := range annotations {
		eventually(c.T, func() error { return connect(name) })
	}
}

func (c *testCluster) checkWideningEvents() {
	c.apply(runCommand(c.T, "", nil, c.kithCommand("policy", "suggest", "--node-firewall").Args...))
	c.awaitKubectlOutput("get nodefirewall nodes -o jsonpath={.explicit}", "true")
	c.apply(`{apiVersion: kith.network/v1alpha1, kind: NodeFirewall, metadata: {name: web}, spec: {nodeSelector: {}, ingress: [{from: [192.0.2.0/24], ports: [{port: 80}]}]}}`)
	c.apply(fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: billing}, spec: {
  subject: {namespaces: {matchLabels: {team: a}}}, destinations: [198.51.100.0/24], nodes: [%s], addresses: [%s]}}`, c.nodeName(0), c.Members[0].Addresses[0]))
	c.MustKubectl("wait", "--for=condition=Enforced", "--timeout=5m", "nodefirewall/web", "egressgateway/billing")
	c.MustKubectl("patch", "nodefirewall/web", "--type=merge", "-p", `{"spec":{"ingress":[{"from":null,"ports":[{"port":80}]}]}}`)
	c.MustKubectl("patch", "egressgateway/billing", "--type=merge", "-p", `{"spec":{"subject":{"namespaces":{"matchLabels":{"team":null}}}}}`)
	c.awaitKubectlOutput("get events --field-selector reason=WidenedByOmission", "nodefirewall/web", "all clients", "egressgateway/billing", "all namespaces")
}

func (c *testCluster) checkRollbackRefused() {
	release := artifacts.Release{Commit: "c242c0ec", Version: "v0.2.0", Modules: "c242c0ec"}
	archive, err := newBuilder(c.T).ReleaseImage(c.T.Context(), release)
	c.Must(err)
	c.Must(c.Load(c.T.Context(), archive))
	out := c.runKith(1, "install", "--skip-preflight", "--image", "docker.io/kithnet/kith:"+release.Version)
	checkContains(c.T, out, "nothing was changed", "EgressGateway billing", "NodeFirewall nodes, web")
}

func (c *testCluster) checkLostConfigRecovered() {
	c.MustKubectl("delete", "namespace", "kith-system", "--timeout=5m")
	manifest, err := os.ReadFile(filepath.Join(c.cliPath, "..", "..", "kith.yaml"))
	c.Must(err)
	c.apply(string(manifest))
	c.awaitKubectlOutput("-n kith-system get pods -o jsonpath={..terminated.message}", "encryptNodes: true; policy.tenantAudit: false")

	c.MustKubectl("delete", "namespace", "kith-system", "--timeout=5m")
	checkContains(c.T, c.runKith(1, "install", "--image", c.image, "--config", writeTempFile(c.T, "encryptNodes: true")), "omits policy.tenantAudit")
	checkContains(c.T, c.runKith(0, "install", "--image", c.image), "earlier installation")
	checkContains(c.T, c.runKith(0, "config", "view"), "encryptNodes: true", "tenantAudit: false", "events: false")
	c.runKith(0, "status", "--wait")
}
