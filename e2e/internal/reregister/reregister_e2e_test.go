//go:build e2e

package reregister

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// shared is the cluster of this package. TestMain sets it before the first test.
var shared fixture.Cluster

func TestMain(m *testing.M) {
	os.Exit(fixture.Suite{Spec: cluster.Spec{Name: "again", Nodes: 2}}.Run(m, &shared))
}

func TestNodeStartsPodsAfterReregisteringWithNewPodCIDR(t *testing.T) {
	c := shared.For(t)
	node := c.NodeName(1)
	startPod := func(name, manifest string) netip.Addr {
		c.MustApply(manifest)
		c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/"+name)
		return netip.MustParseAddr(c.MustKubectl("get", "pod", name, "-o", "jsonpath={.status.podIP}"))
	}
	old := startPod("app", fixture.HostPortPod(node))
	checkWhy := prepareWhyChecks(c, node)
	c.MustKubectl("delete", "node", node)
	checkWhy()
	c.Must(c.Kill(node, "kubelet"))
	c.Await("the Node has another pod CIDR", func() error {
		text, err := c.Kubectl(t.Context(), "get", "node", node, "-o", "jsonpath={.spec.podCIDR}")
		if cidr, bad := netip.ParsePrefix(text); bad != nil || cidr.Contains(old) {
			return fmt.Errorf("got %q (%v)", text, err)
		}
		return nil
	})
	c.Await("the agent reports the old pod", func() error {
		status, err := c.FetchAgentStatus(node)
		return errors.Join(err, fixture.Contains(strings.Join(status.Problems, "\n"), "/app: its IP "+old.String()+" is outside"))
	})
	fresh := startPod("fresh", fixture.WebServerPod("fresh", node))
	c.Await("the other node connects to a new pod", func() error {
		_, err := c.ExecOutput(c.NodeName(0), "nc", "-z", "-w", "1", fresh.String(), "8080")
		return err
	})
	c.AwaitKubectlOutput("get events -A --field-selector=reason=PodOutsideCIDR", node)
}
