//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestConnectionsSurviveKillingWireGuard repeatedly kills wireguard-go on every node. The process must be restarted
// each time within its container, because the kubelet's backoff for container restarts grows to minutes. Pod
// connections must survive, and no pod traffic may cross the underlay unencrypted. The new processes must listen
// on the same sockets.
func TestConnectionsSurviveKillingWireGuard(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	useWireGuardGo(ctx, t)
	startFlowPods(ctx, t)
	containers := wireGuardRestartCounts(ctx, t)
	capture, err := sharedCluster.Capture()
	if err != nil {
		t.Fatal(err)
	}
	var longest time.Duration
	kills := fixture.ScaledCount(1, 6)
	for range kills {
		for _, n := range sharedCluster.Members {
			longest = max(longest, killWireGuardGo(t, n.Name))
		}
		awaitFlowsResumed(ctx, t)
	}
	report, err := capture.Stop()
	if err != nil {
		t.Fatal(err)
	}
	if report.Leaks != 0 || report.MissedLeaks != 0 {
		t.Errorf("got unencrypted pod packets on the underlay, want none:\n%s", report)
	}
	if after := wireGuardRestartCounts(ctx, t); after != containers {
		t.Errorf("the container restart counts changed from %s to %s", containers, after)
	}
	checkIntrudersDenied(ctx, t)
	checkListeningSockets(t, userspaceWireGuard)
	t.Logf("%d kills on each node, a new process after %s at most, %d unencrypted packets", kills, longest.Round(time.Millisecond), report.Leaks)
}

// killWireGuardGo kills a node's active and standby wireguard-go processes, waits until both are replaced, and returns
// the elapsed time.
func killWireGuardGo(t *testing.T, node string) time.Duration {
	t.Helper()
	old := wireGuardGoPIDs(t, node)
	if len(old) == 0 {
		t.Fatalf("no wireguard-go on %s", node)
	}
	start := time.Now()
	for _, pid := range old {
		if err := unix.Kill(pid, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	for end := start.Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if len(slices.DeleteFunc(wireGuardGoPIDs(t, node), func(pid int) bool { return slices.Contains(old, pid) })) >= len(old) {
			return time.Since(start)
		}
	}
	t.Fatalf("wireguard-go was not restarted on %s", node)
	return 0
}

// wireGuardGoPIDs returns a node's wireguard-go worker processes, without their supervisors.
func wireGuardGoPIDs(t *testing.T, node string) []int {
	t.Helper()
	pids, err := sharedCluster.Processes(node, "kith-wireguard")
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(pids, func(pid int) bool {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return err != nil || !strings.Contains(string(text), "\x00-carry\x00")
	})
}

// wireGuardRestartCounts returns the restart count of the wireguard container on each node.
func wireGuardRestartCounts(ctx context.Context, t *testing.T) string {
	t.Helper()
	return kubectl(ctx, t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName}={.status.containerStatuses[?(@.name=="wireguard")].restartCount} {end}`)
}

// awaitFlowsResumed waits until every client receives echoes on all its connections again.
func awaitFlowsResumed(ctx context.Context, t *testing.T) {
	t.Helper()
	before, want := flowStates(ctx, t, "role=client"), flowsPerPair*len(sharedCluster.Members)
	for {
		waiting := 0
		for pod, s := range flowStates(ctx, t, "role=client") {
			if s.Broken > 0 {
				t.Fatalf("client %s: %+v", pod, s)
			}
			if s.Open < want || s.Echoes < before[pod].Echoes+2*want {
				waiting++
			}
		}
		if waiting == 0 {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting for the flows to resume: %+v", flowStates(context.Background(), t, "role=client"))
		case <-time.After(time.Second):
		}
	}
}
