//go:build e2e

package safeguards

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestMistakesDoNotRemoveProtection(t *testing.T) {
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "guards", Nodes: 2})
	c.RunKith(0, "install", "--skip-preflight", "--image", c.Image, "--config", fixture.WriteTempFile(t, "{encryptNodes: true, policy: {tenantAudit: false}, flows: {events: false}}"))
	checkTenantAuditIgnored(c)
	checkWideningEvents(c)
	checkLostConfigRecovered(c)
}

// checkTenantAuditIgnored isolates one server for each annotation that would switch its policy off.
func checkTenantAuditIgnored(c *fixture.Cluster) {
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
	c.MustApply(fmt.Sprintf(pod, "client", artifacts.BusyboxImage))
	for name, annotation := range annotations {
		c.MustApply(fmt.Sprintf(policy, name, annotation))
		c.MustApply(fmt.Sprintf(pod, name, artifacts.BusyboxImage))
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
		fixture.CheckContains(c.T, c.RunKith(1, "why", "default/client", "default/"+name+":80"), "does not get through: default/"+name+" is isolated")
	}
	c.AwaitKubectlOutput("get events --field-selector reason=AuditIgnored", "namespace/default", "networkpolicy/audited", "networkpolicy/expired", "networkpolicy/scheduled")
	fixture.CheckContains(c.T, c.RunKith(0, "status", "--wait"), "AuditIgnored")
	c.MustKubectl("create", "rolebinding", "tenant", "--clusterrole=edit", "--user=tenant")
	fixture.CheckContains(c.T, c.RunKith(1, "--as=tenant", "why", "default/client", "default/audited:80"), "assumed to be false")
	fixture.CheckContains(c.T, c.RunKith(2, "policy", "apply", "-f", fixture.WriteTempFile(c.T, fmt.Sprintf(policy, "trial", ""))), "cannot be rolled back")
	c.MustKubectl("delete", "networkpolicies", "--all")
	for name := range annotations {
		fixture.Eventually(c.T, func() error { return connect(name) })
	}
}

func checkWideningEvents(c *fixture.Cluster) {
	c.MustApply(fixture.RunCommand(c.T, "", nil, c.KithCommand("policy", "suggest", "--node-firewall").Args...))
	c.AwaitKubectlOutput("get nodefirewall nodes -o jsonpath={.explicit}", "true")
	c.MustApply(`{apiVersion: kith.network/v1alpha1, kind: NodeFirewall, metadata: {name: web}, spec: {nodeSelector: {}, ingress: [{from: [192.0.2.0/24], ports: [{port: 80}]}]}}`)
	c.MustApply(fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: billing}, spec: {
  subject: {namespaces: {matchLabels: {team: a}}}, destinations: [198.51.100.0/24], nodes: [%s], addresses: [%s]}}`, c.NodeName(0), c.Members[0].Addresses[0]))
	c.MustKubectl("wait", "--for=condition=Enforced", "--timeout=5m", "nodefirewall/web", "egressgateway/billing")
	c.MustKubectl("patch", "nodefirewall/web", "--type=merge", "-p", `{"matchAll":["ports"],"spec":{"ingress":[{"from":["192.0.2.0/24"],"ports":null}]}}`)
	c.MustKubectl("patch", "egressgateway/billing", "--type=merge", "-p", `{"spec":{"subject":{"namespaces":{"matchLabels":{"team":null}}}}}`)
	c.AwaitKubectlOutput("get events --field-selector reason=WidenedByOmission", "nodefirewall/web", "all ports", "egressgateway/billing", "all namespaces")
}

func checkLostConfigRecovered(c *fixture.Cluster) {
	c.MustKubectl("delete", "namespace", "kith-system", "--timeout=5m")
	manifest, err := os.ReadFile(filepath.Join(c.BuildDir, "kith.yaml"))
	c.Must(err)
	c.MustApply(string(manifest))
	c.AwaitKubectlOutput("-n kith-system get pods -o jsonpath={..terminated.message}", "encryptNodes: true; policy.tenantAudit: false")

	c.MustKubectl("delete", "namespace", "kith-system", "--timeout=5m")
	fixture.CheckContains(c.T, c.RunKith(1, "install", "--image", c.Image, "--config", fixture.WriteTempFile(c.T, "encryptNodes: true")), "omits policy.tenantAudit")
	fixture.CheckContains(c.T, c.RunKith(0, "install", "--image", c.Image), "earlier installation")
	fixture.CheckContains(c.T, c.RunKith(0, "config", "view"), "encryptNodes: true", "tenantAudit: false", "events: false")
	c.RunKith(0, "status", "--wait")
}
