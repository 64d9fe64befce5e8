//go:build e2e

package smoke

import (
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/demo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestKithInstallsEncryptsAndEnforcesPolicies installs Kith with its default settings, and runs the demo's ingress and
// egress policies while it captures the packets between the nodes.
func TestKithInstallsEncryptsAndEnforcesPolicies(t *testing.T) {
	c := fixture.StartLikeDemo(t, cluster.Spec{Name: "smoke", Nodes: 2})
	capture, err := c.Capture()
	c.Must(err)
	if !c.Step("installation", install) {
		return
	}
	c.Step("ingress and egress policies", runDemo)
	c.Step("encryption", func(c *fixture.Cluster) {
		seen, err := capture.Stop()
		c.Must(err)
		c.T.Log(seen)
		c.Must(seen.CheckEncrypted())
		checkPodsSpanNodes(c)
	})
}

func install(c *fixture.Cluster) {
	c.RunKith(0, "install", "--image", c.Image)
	c.KubectlWithTimeout("wait", "node", "--all", "--for=condition=Ready")
	c.AwaitKith("status", 0)
}

func runDemo(c *fixture.Cluster) {
	mismatches, err := (&demo.Demo{Cluster: c.Cluster, Out: c.T.Output()}).Run(c.T.Context())
	c.Must(err)
	if mismatches > 0 {
		c.T.Errorf("got %d connections with the wrong verdict in the last step, want none", mismatches)
	}
}

// checkPodsSpanNodes fails if the demo's pods share a node, because the capture has then seen none of their traffic.
func checkPodsSpanNodes(c *fixture.Cluster) {
	nodes := strings.Fields(c.MustKubectl("-n", "shop", "get", "pods", "-o", "jsonpath={.items[*].spec.nodeName}"))
	if len(slices.Compact(nodes)) < 2 {
		c.T.Errorf("got pods on the nodes %q, want at least two nodes", nodes)
	}
}
