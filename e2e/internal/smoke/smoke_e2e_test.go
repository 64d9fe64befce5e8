//go:build e2e

package smoke

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/demo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestKithInstallsEncryptsAndEnforcesPolicies installs Kith with its default settings, and runs the demo's ingress and
// egress policies while it captures the packets between the nodes.
func TestKithInstallsEncryptsAndEnforcesPolicies(t *testing.T) {
	c := fixture.StartWithDemoPrograms(t, cluster.Spec{Name: "smoke", Nodes: 2})
	capture, err := c.Capture()
	c.Must(err)
	if !c.Step("installation", install) {
		return
	}
	c.Step("no warnings", checkNoWarnings)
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
	out := c.RunKith(0, "install", "--image", c.Image)
	for _, warning := range []string{"reads cni.confDir", "cannot start a test container"} {
		if strings.Contains(out, warning) {
			c.T.Errorf("got %q, want no such warning:\n%s", warning, out)
		}
	}
	c.KubectlWithTimeout("wait", "node", "--all", "--for=condition=Ready")
	c.AwaitKith("status", 0)
}

// checkNoWarnings fails for a warning about an expected step of the installation. It considers only the time before
// each agent's first timeouts, because a later warning may rightly say that this machine is slow.
func checkNoWarnings(c *fixture.Cluster) {
	const (
		shortestTimeout = 5 * time.Second
		probeDelay      = 2 * time.Second
	)
	var pods corev1.PodList
	var events corev1.EventList
	c.Must(json.Unmarshal([]byte(c.MustKubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o", "json")), &pods))
	c.Must(json.Unmarshal([]byte(c.MustKubectl("-n", "kith-system", "get", "events", "--field-selector=reason=Unhealthy", "-o", "json")), &events))
	if len(pods.Items) != len(c.Members) {
		c.T.Fatalf("got %d agent pods, want %d", len(pods.Items), len(c.Members))
	}
	for _, pod := range pods.Items {
		started := pod.Status.ContainerStatuses[0].State.Running.StartedAt.Time // sorted by name, so the agent is first
		for line := range strings.Lines(c.MustKubectl("-n", pod.Namespace, "logs", pod.Name, "-c", "agent", "--timestamps")) {
			stamp, text, _ := strings.Cut(line, " ")
			logged, err := time.Parse(time.RFC3339Nano, stamp)
			c.Must(err)
			isWarning := strings.Contains(text, "level=WARN") || strings.Contains(text, "level=ERROR")
			isSlowPing := strings.Contains(text, "Failed fallback TCP ping: timeout") // gossip waits for only a second
			if isWarning && !isSlowPing && logged.Sub(started) < shortestTimeout {
				c.T.Errorf("%s: got %swant no warning", pod.Name, text)
			}
		}
		for _, e := range events.Items {
			earliest := probeDelay
			if strings.Contains(e.Message, "statuscode") { // the agent responded
				earliest += shortestTimeout
			}
			if e.InvolvedObject.UID == pod.UID && e.FirstTimestamp.Sub(started) < earliest {
				c.T.Errorf("%s: got the Event %q, want none within %s of the start", pod.Name, e.Message, earliest)
			}
		}
	}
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
