//go:build e2e

package e2e

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/node"
)

// sharedCluster is the cluster that all tests of this package use. TestMain sets it before the first test.
var sharedCluster struct {
	*cluster.Cluster
	builder *artifacts.Builder
	// builds Kith's image and binaries on the first call, and returns the image archive's path
	buildImage func() (string, error)
	sysctls    map[string]string // the host's sysctls before the cluster started
	// one mutex each for the mostlyIdle and the cpuBound tests; see runBesideConformance
	loadSlots [saturatesMachine]sync.Mutex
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
	saturatesMachine // saturates a small machine, so only the conformance suite may run concurrently
)

// runBesideConformance marks the test as parallel, so that it runs alongside the ClusterNetworkPolicy conformance
// suite, which uses little CPU. It then blocks until the load class l has a free slot: at most one mostlyIdle and one
// cpuBound test run at a time. A test that calls it must not disturb nodes, or change objects that the test did not
// create.
func runBesideConformance(t *testing.T, l loadClass) {
	t.Helper()
	t.Parallel()
	for slot := range sharedCluster.loadSlots {
		if l == saturatesMachine || l == loadClass(slot) {
			sharedCluster.loadSlots[slot].Lock()
			t.Cleanup(sharedCluster.loadSlots[slot].Unlock)
		}
	}
}

func TestMain(m *testing.M) {
	code, err := runWithCluster(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		code = 1
	}
	os.Exit(code)
}

// runWithCluster starts the cluster, runs the tests, and stops the cluster, even if interrupted. If KITH_E2E_CLUSTER
// names a running cluster, it uses that cluster and leaves it running.
func runWithCluster(m *testing.M) (int, error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// Raise the limit on parallel tests, because tests that are blocked in runBesideConformance count toward it.
	if err := flag.Set("test.parallel", "100"); err != nil {
		return 1, err
	}
	if os.Geteuid() != 0 {
		return 1, fmt.Errorf("these tests make network namespaces and mounts: run them as root")
	}
	var err error
	if sharedCluster.builder, err = artifacts.New(os.Stderr); err != nil {
		return 1, err
	}
	if sharedCluster.sysctls, err = node.ReadKubeletSysctls(); err != nil {
		return 1, err
	}
	sharedCluster.buildImage = sync.OnceValues(func() (string, error) { return sharedCluster.builder.Kith(ctx) })
	dir := filepath.Join(sharedCluster.builder.Cache, "run")
	if name := os.Getenv("KITH_E2E_CLUSTER"); name != "" {
		if sharedCluster.Cluster, err = cluster.Open(dir, name, os.Stderr); err != nil {
			return 1, err
		}
		return runTests(ctx, m), nil
	}
	sharedCluster.Cluster, err = startCluster(ctx, dir)
	defer stopCluster()
	if err != nil {
		dumpLogs()
		return 1, err
	}
	interrupted := context.AfterFunc(ctx, func() {
		stopCluster()
		os.Exit(130)
	})
	defer interrupted()
	code := runTests(ctx, m)
	if code != 0 {
		dumpLogs()
	}
	return code, nil
}

// runTests runs the tests. It also fails if, during any test, an agent reported that the kernel disagrees with the
// policies.
func runTests(ctx context.Context, m *testing.M) int {
	code := m.Run()
	if err := unexpectedDisagreements(ctx); err != nil {
		fmt.Printf("--- FAIL: TestMain\n    %s\n", strings.ReplaceAll(err.Error(), "\n", "\n    "))
		return 1
	}
	return code
}

func startCluster(ctx context.Context, dir string) (*cluster.Cluster, error) {
	set, err := sharedCluster.builder.Cluster(ctx, artifacts.Tests)
	if err != nil {
		return nil, err
	}
	archive, err := sharedCluster.buildImage()
	if err != nil {
		return nil, err
	}
	nodes, err := strconv.Atoi(cmp.Or(os.Getenv("KITH_E2E_NODES"), "3"))
	if err != nil {
		return nil, fmt.Errorf("KITH_E2E_NODES: %w", err)
	}
	spec := cluster.Spec{Name: cmp.Or(os.Getenv("KITH_E2E_NAME"), "e2e"), Nodes: nodes, CNI: cluster.Kith, Stack: cluster.Stack(os.Getenv("KITH_E2E_STACK")),
		Proxy: cluster.Proxy(os.Getenv("KITH_E2E_PROXY")), Owner: cluster.Self()}
	if spec.Stack == "" {
		spec.Stack = cluster.IPv4
	}
	c, err := cluster.Up(ctx, dir, spec, set, os.Stderr)
	if err != nil {
		return c, err
	}
	return c, c.Install(ctx, archive, filepath.Join(filepath.Dir(sharedCluster.builder.Module), "deploy", "kith.yaml"))
}

// shortOrSoak returns long if KITH_SOAK is set, as in make test-full, and short otherwise.
func shortOrSoak[T any](short, long T) T {
	if os.Getenv("KITH_SOAK") != "" {
		return long
	}
	return short
}

// awaitTerminatingNamespaces waits until all Terminating namespaces are deleted, because removing their pods changes
// the nodes' rules.
func awaitTerminatingNamespaces(ctx context.Context, t *testing.T) {
	t.Helper()
	ending := strings.Fields(kubectl(ctx, t, "get", "namespaces", "-o",
		`jsonpath={range .items[?(@.status.phase=="Terminating")]}namespace/{.metadata.name} {end}`))
	if len(ending) > 0 {
		kubectl(ctx, t, append([]string{"wait", "--for=delete", "--timeout=600s"}, ending...)...)
	}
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

func stopCluster() {
	if sharedCluster.Cluster == nil {
		return
	}
	if err := sharedCluster.Down(); err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
	}
}

// dumpLogs saves the nodes' logs, and prints the pods' state and the agents' logs.
func dumpLogs() {
	if sharedCluster.Cluster == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	saved := filepath.Join(filepath.Dir(sharedCluster.builder.Module), "build", "logs", sharedCluster.Name+"-nodes")
	fmt.Fprintf(os.Stderr, "--- the nodes' logs are in %s (%v)\n", saved, sharedCluster.SaveLogs(ctx, saved))
	for _, args := range [][]string{
		{"get", "nodes,pods", "-A", "-o", "wide"},
		{"-n", "kith-system", "describe", "pods"},
		{"-n", "kith-system", "logs", "daemonset/kith", "-c", "agent", "--all-pods", "--prefix", "--tail=150"},
		{"-n", "kith-system", "logs", "daemonset/kith", "-c", "agent", "--all-pods", "--prefix", "--tail=50", "--previous"},
		{"-n", "kith-system", "logs", "daemonset/kith", "-c", "wireguard", "--all-pods", "--prefix", "--tail=50"},
	} {
		out, err := sharedCluster.Kubectl(ctx, args...)
		fmt.Fprintf(os.Stderr, "--- kubectl %v (%v)\n%s\n", args, err, out)
	}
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
