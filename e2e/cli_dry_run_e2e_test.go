//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestDryRunPredictsRealDenials checks `kith policy dry-run` against each policy of the demo. The command must predict
// which recorded connections become denied when the policy is applied, and which become allowed again when the policy
// is deleted.
func TestDryRunPredictsRealDenials(t *testing.T) {
	runInParallel(t, cpuBound)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	t.Cleanup(func() {
		for _, args := range [][]string{{"delete", "namespace", "shop"}, {"delete", "pod", "hello", "curl"}, {"delete", "service", "hello"}, {"delete", "networkpolicy", "--all", "-n", "default"}} {
			if _, err := sharedCluster.Kubectl(context.Background(), append(args, "--ignore-not-found", "--timeout=600s")...); err != nil {
				t.Error(err)
			}
		}
	})
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n")
	waitServiceAccounts(ctx, t, "shop")
	kubectl(ctx, t, "apply", "-f", "demo/manifests/workloads.yaml")
	kubectl(ctx, t, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	kubectl(ctx, t, "-n", "shop", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	program, pods := sharedCluster.CLI.Path, demoPodIPs(ctx, t)
	if stopped := failingPairsAfterRetry(ctx, t, pods); len(stopped) > 0 {
		t.Fatalf("got no response on %v without policies", stopped)
	}
	files, err := filepath.Glob("demo/manifests/*.yaml")
	if err != nil {
		t.Fatal(err)
	}
	files = slices.DeleteFunc(files, func(file string) bool { return filepath.Base(file) == "workloads.yaml" })
	for _, file := range files[:fixture.ShortOrFull(1, len(files))] {
		denied, _ := runDryRun(ctx, t, program, "-f", file)
		kubectl(ctx, t, "apply", "-f", file)
		// Poll, because a NetworkPolicy has no status that shows when the nodes enforce it.
		var stopped []string
		for until := time.Now().Add(time.Minute); time.Now().Before(until); {
			if stopped = failingPodPairs(ctx, t, pods); slices.Equal(stopped, denied) {
				break
			}
		}
		if !slices.Equal(stopped, denied) || len(denied) == 0 {
			t.Errorf("%s denies\n%v, but dry-run predicted\n%v", file, stopped, denied)
		}
		name := kubectl(ctx, t, "get", "-f", file, "-o", "jsonpath={.metadata.namespace}/{.metadata.name}")
		if _, allowed := runDryRun(ctx, t, program, "--delete", name); !slices.Equal(allowed, denied) {
			t.Errorf("without %s, dry-run allows\n%v, want\n%v", name, allowed, denied)
		}
		kubectl(ctx, t, "delete", "-f", file)
	}
}

func demoPodIPs(ctx context.Context, t *testing.T) map[string]string {
	pods := map[string]string{}
	for _, name := range []string{"shop/api", "shop/coffee", "shop/stock", "default/hello", "default/curl"} {
		namespace, pod, _ := strings.Cut(name, "/")
		pods[name] = kubectl(ctx, t, "-n", namespace, "get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	}
	return pods
}

// failingPairsAfterRetry repeats failingPodPairs for up to a minute, because pods on a busy machine may respond late.
// It returns the pairs that still fail.
func failingPairsAfterRetry(ctx context.Context, t *testing.T, pods map[string]string) (stopped []string) {
	t.Helper()
	for until := time.Now().Add(time.Minute); time.Now().Before(until); {
		if stopped = failingPodPairs(ctx, t, pods); len(stopped) == 0 {
			break
		}
	}
	return stopped
}

// failingPodPairs sends a request from every pod to every other pod, and returns the pairs that get no response.
func failingPodPairs(ctx context.Context, t *testing.T, pods map[string]string) []string {
	t.Helper()
	var mu sync.Mutex
	var stopped []string
	var group sync.WaitGroup
	for from := range pods {
		group.Go(func() {
			namespace, pod, _ := strings.Cut(from, "/")
			var script strings.Builder
			for _, to := range slices.Sorted(maps.Keys(pods)) {
				if to != from {
					fmt.Fprintf(&script, "(timeout 3 wget -q -O /dev/null http://%s:8080/hostname || echo %s) 2>/dev/null & ", pods[to], to)
				}
			}
			out, err := sharedCluster.Kubectl(ctx, "-n", namespace, "exec", pod, "--", "sh", "-c", script.String()+"wait")
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				t.Error(err)
			}
			for _, to := range strings.Fields(out) {
				stopped = append(stopped, from+" → "+to)
			}
		})
	}
	group.Wait()
	slices.Sort(stopped)
	return stopped
}

// runDryRun runs `kith policy dry-run`, and returns the pod pairs whose connections to port 8080 would become denied,
// and the pairs that would become allowed.
func runDryRun(ctx context.Context, t *testing.T, program string, args ...string) (denied, allowed []string) {
	t.Helper()
	cmd := exec.CommandContext(ctx, program, append([]string{"policy", "dry-run", "-o", "json", basics.RequestTimeout}, args...)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+sharedCluster.Kubeconfig())
	text, err := cmd.Output()
	if exit := (*exec.ExitError)(nil); err != nil && (!errors.As(err, &exit) || exit.ExitCode() != 1) {
		t.Fatalf("%v: %v\n%s", args, err, text)
	}
	type connection struct {
		From, To string
		Port     int
	}
	var output struct{ Denied, Allowed []connection }
	if err := json.Unmarshal(text, &output); err != nil {
		t.Fatalf("%v: %v\n%s", args, err, text)
	}
	pairs := func(all []connection) (names []string) {
		for _, c := range all {
			if c.Port == 8080 {
				names = append(names, c.From+" → "+c.To)
			}
		}
		slices.Sort(names)
		return names
	}
	return pairs(output.Denied), pairs(output.Allowed)
}
