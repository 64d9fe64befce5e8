//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// kubectl runs kubectl against the shared cluster, and returns its trimmed output. It fails the test on error.
func kubectl(ctx context.Context, t *testing.T, args ...string) string {
	t.Helper()
	out, err := sharedCluster.Kubectl(ctx, args...)
	fixture.Must(t, err)
	return strings.TrimSpace(out)
}

// namespacePattern matches the name of each Namespace in the manifests of this package.
var namespacePattern = regexp.MustCompile(`kind: Namespace\nmetadata: \{name: ([\w-]+)`)

// discardNamespaces deletes the namespaces' pods, Services and policies, and starts the deletion of the namespaces. It
// does not wait for the namespace controller, which needs five to ten more seconds and changes nothing on the nodes.
func discardNamespaces(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		kubectl(context.Background(), t, "-n", name, "delete", "daemonsets,pods,services,networkpolicies", "--all", "--timeout=600s")
		kubectl(context.Background(), t, "delete", "namespace", name, "--ignore-not-found", "--wait=false")
	}
}

// applyYAML applies manifests. If they have a namespace that an earlier test discarded, it first waits for the
// deletion.
func applyYAML(ctx context.Context, t *testing.T, text string) {
	t.Helper()
	for _, match := range namespacePattern.FindAllStringSubmatch(text, -1) {
		kubectl(ctx, t, "wait", "--for=delete", "namespaces", "--field-selector=status.phase=Terminating,metadata.name="+match[1], "--timeout=600s")
	}
	if err := sharedCluster.Apply(ctx, text); err != nil {
		t.Fatal(err)
	}
}

func runOnNode(t *testing.T, node string, args ...string) string {
	t.Helper()
	out, err := sharedCluster.ExecOutput(node, args...)
	if err != nil {
		t.Fatal(fmt.Errorf("%s: %w", node, err))
	}
	return out
}

func commandOutput(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput()
	return string(out), err
}

// undoOnCleanup registers f as a cleanup with a one-minute timeout, and reports its error.
func undoOnCleanup(t *testing.T, f func(context.Context) error) {
	t.Helper()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := f(ctx); err != nil {
			t.Error(err)
		}
	})
}

// agnhostPod returns the manifest of a pod that serves TCP port 8080 and UDP port 8081.
func agnhostPod(namespace, app, node string) string {
	return fmt.Sprintf(`
---
apiVersion: v1
kind: Pod
metadata: {name: %[2]s, namespace: %[1]s, labels: {app: %[2]s}}
spec:
  nodeName: %[3]s
  terminationGracePeriodSeconds: 1
  tolerations: [{operator: Exists}]
  containers:
  - {name: c, image: "%[4]s", args: [netexec, --http-port=8080, --udp-port=8081]}
`, namespace, app, node, artifacts.AgnhostImage)
}
