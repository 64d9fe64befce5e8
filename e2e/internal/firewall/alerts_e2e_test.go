//go:build e2e

package firewall

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestLostProtectionFailsStatusAndRaisesAlerts runs Debian's Prometheus with the shipped rules against a real agent.
func TestLostProtectionFailsStatusAndRaisesAlerts(t *testing.T) {
	c := withExternalOperator(fixture.Start(t, cluster.Spec{Name: "fwalert", Nodes: 2, Stack: cluster.IPv4}))
	prometheus := fixture.StartPrometheus(t, c.RepoRoot, c.NodeName(0))
	awaitSeries := func(query string) {
		t.Helper()
		c.Await(query, func() error {
			var got struct{ Data struct{ Result []any } }
			if err := prometheus.Get("query?query="+url.QueryEscape(query), &got); err != nil || len(got.Data.Result) > 0 {
				return err
			}
			return fmt.Errorf("no series matches %s", query)
		})
	}
	deleteAgent := func(node int) {
		c.MustKubectl("-n", "kith-system", "delete", "pod", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+c.NodeName(node))
	}
	const noAlert = `kith_ready == 1 unless on () ALERTS{alertname=~"KithError|Kith.*Missing"}`
	awaitSeries(noAlert)
	awaitSeries(`kith_input_age_seconds{resource="networkpolicies"} < 60`)

	t.Log("an error that a change did not cause is shown, and does not fail the change")
	file := c.firewallFile("web", c.restrictedSpec())
	c.MustKubectl("apply", "-f", file)
	c.AwaitKith("status", 1, "error ManagementUnconfirmed")
	c.MustKith("config set logLevel=debug", 0, "error ManagementUnconfirmed", "kith status exits with 1")

	t.Log("a rollout of encryptNodes stalls after the first node")
	c.MustKubectl("-n", "kith-system", "patch", "configmap", "kith", "-p", `{"data": {"kith.yaml": "encryptNodes: true"}}`)
	deleteAgent(0)
	c.AwaitKith("status", 1, "warning NodeTrafficUnencrypted")
	awaitSeries(`ALERTS{alertname="KithError", code="ManagementUnconfirmed", alertstate="firing", severity="critical"}`)
	c.MustKith("policy apply -f "+file, 0, "Policies kept on all nodes")
	awaitSeries(`ALERTS{alertname="KithError", code="NodeTrafficUnencrypted"}`)
	c.MustKith("status", 1, "error NodeTrafficUnencrypted")

	t.Log("the errors end with their causes")
	deleteAgent(1)
	c.AwaitKith("status", 0)
	awaitSeries(noAlert)

	t.Log("a node loses its agent")
	file = filepath.Join(t.TempDir(), "policy.yaml")
	c.Must(os.WriteFile(file, []byte("apiVersion: policy.networking.k8s.io/v1alpha2\nkind: ClusterNetworkPolicy\nmetadata: {name: p}\n"+
		"spec: {tier: Admin, priority: 1, subject: {namespaces: {}}}"), 0o644))
	c.MustKubectl("apply", "-f", file)
	c.MustKubectl("wait", "--for=condition=Enforced", "clusternetworkpolicy/p", "--timeout=4m")
	c.MustKubectl("-n", "kith-system", "patch", "daemonset", "kith", "-p",
		`{"spec": {"updateStrategy": {"type": "OnDelete"}, "template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": "`+c.NodeName(0)+`"}}}}}`)
	c.MustKubectl("wait", "--for=condition=Enforced=Unknown", "clusternetworkpolicy/p", "--timeout=4m")
	if got := c.MustKubectl("get", "clusternetworkpolicy/p", "-o", "jsonpath={.status}"); !strings.Contains(got, c.NodeName(1)) {
		t.Errorf("got %s, want it to name %s", got, c.NodeName(1))
	}
	c.awaitReasons("web", "Accepted AgentUnresponsive AgentUnresponsive")
	awaitSeries(`ALERTS{alertname="KithAgentMissing"}`)
}
