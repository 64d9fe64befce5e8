//go:build e2e

package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/node"
)

// sharedCluster is the cluster that all tests of this package use. TestMain sets it before the first test.
var sharedCluster struct {
	fixture.Cluster
	sysctls map[string]string // the host's sysctls before the cluster started
	// one mutex each for the mostlyIdle and the cpuBound tests; see runInParallel
	loadSlots [2]sync.Mutex
}

// testTimeout only stops a test that hangs. It does not assert speed, so it is long enough for a machine that also runs
// other clusters.
const testTimeout = 12 * time.Minute

// waitTimeout is the default time to wait for an expected result, such as the delivery of an allowed datagram.
const waitTimeout = 60 * time.Second

// loadClass is how much CPU a parallel test uses.
type loadClass int

const (
	mostlyIdle loadClass = iota
	cpuBound
)

// runInParallel marks the test as parallel, and blocks until the load class l has a free slot: at most one mostlyIdle
// and one cpuBound test run at a time. A test that calls it must not disturb nodes, or change objects that the test did
// not create.
func runInParallel(t *testing.T, l loadClass) {
	t.Helper()
	t.Parallel()
	sharedCluster.loadSlots[l].Lock()
	t.Cleanup(sharedCluster.loadSlots[l].Unlock)
}

func TestMain(m *testing.M) {
	var err error
	sharedCluster.sysctls, err = node.ReadKubeletSysctls()
	// Raise the limit on parallel tests, because tests that are blocked in runInParallel count toward it.
	if err := errors.Join(err, flag.Set("test.parallel", "100")); err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		os.Exit(1)
	}
	os.Exit(fixture.Suite{Spec: cluster.Spec{Name: "e2e", Nodes: 3}, TamperedPod: tamperedPod}.Run(m, &sharedCluster.Cluster))
}

// waitServiceAccounts waits until each namespace has its default service account. Until then, the API server rejects
// new pods after a second or two, and nothing retries the creation of a pod that has no controller.
func waitServiceAccounts(ctx context.Context, t *testing.T, namespaces ...string) {
	t.Helper()
	for _, namespace := range namespaces {
		for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
			_, err := sharedCluster.Kubectl(ctx, "-n", namespace, "get", "serviceaccount", "default")
			if err == nil {
				break
			}
			if time.Since(start) > 2*time.Minute {
				t.Fatal(err)
			}
		}
	}
}

// awaitAgentPods waits until the API server shows every agent pod as ready, which later tests that use the CLI rely on.
func awaitAgentPods(ctx context.Context, t *testing.T) {
	t.Helper()
	kubectl(ctx, t, "-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=600s")
}

// execClientInPod runs a client command in a pod, and reports whether the command succeeded. If kubectl exec itself
// fails, that says nothing about the network, so the exec is retried. The test fails if the exec never works.
func execClientInPod(ctx context.Context, t *testing.T, namespace, pod string, command ...string) (out string, succeeded bool) {
	t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(time.Second) {
		out, err := sharedCluster.Kubectl(ctx, append([]string{"-n", namespace, "exec", pod, "--"}, command...)...)
		if err == nil || clientExitCodePattern.MatchString(err.Error()) {
			return out, err == nil
		}
		if ctx.Err() != nil || time.Now().After(end) {
			t.Errorf("cannot run a client in pod %s/%s: %v", namespace, pod, err)
			return out, false
		}
		t.Logf("repeating a failed exec: %v", err)
	}
}

// clientExitCodePattern matches kubectl's error for a command that exited with a code below 100. Higher codes mean that
// the command was not found or was killed.
var clientExitCodePattern = regexp.MustCompile(`command terminated with exit code \d\d?\b`)

// podConnects reports whether a pod opens a TCP connection in a single attempt.
func podConnects(ctx context.Context, t *testing.T, namespace, pod, address string, timeout time.Duration) bool {
	t.Helper()
	_, connected := execClientInPod(ctx, t, namespace, pod, "/agnhost", "connect", "--timeout="+timeout.String(), address)
	return connected
}
