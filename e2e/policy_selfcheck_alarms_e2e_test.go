//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/e2e/basics"
)

// concernsTamperedPod reports whether a log line or Event is about the pod whose nftables rules
// TestStatusReportsKernelPolicyMismatch removes on purpose.
func concernsTamperedPod(line string) bool { return strings.Contains(line, "selfcheck/back:8080") }

// loggedDisagreements returns the log lines in which a running agent reports that the kernel's verdict on a connection
// differs from the policies.
func loggedDisagreements(ctx context.Context) ([]string, error) {
	logs, err := sharedCluster.Kubectl(ctx, "-n", "kith-system", "logs", "daemonset/kith", "-c", "agent", "--all-pods", "--prefix", "--tail=-1")
	return slices.DeleteFunc(strings.Split(logs, "\n"), func(line string) bool {
		return !strings.Contains(line, "verdict differs from the policies")
	}), err
}

// unexpectedDisagreements returns an error if an agent raised KernelDisagrees (the kernel's verdict differs from the
// policies) for a connection whose rules no test tampered with. It reads both Events, which outlive agent restarts, and
// the logs, which have cases too recent for an Event.
func unexpectedDisagreements(ctx context.Context) error {
	found, err := loggedDisagreements(ctx)
	if err != nil {
		return fmt.Errorf("check for KernelDisagrees: %w", err)
	}
	events, err := sharedCluster.Kubectl(ctx, "get", "events", "-A", "--field-selector=reason=KernelDisagrees", "-o",
		`jsonpath={range .items[*]}{.eventTime} {.involvedObject.name}: {.message}{"\n"}{end}`)
	if err != nil {
		return fmt.Errorf("check for KernelDisagrees: %w", err)
	}
	found = append(found, strings.FieldsFunc(events, func(r rune) bool { return r == '\n' })...)
	if found = slices.DeleteFunc(found, concernsTamperedPod); len(found) > 0 {
		return fmt.Errorf("unexpected KernelDisagrees:\n%s", strings.Join(found, "\n"))
	}
	return nil
}

// TestConnectivityCommandRaisesNoVerdictMismatch checks that `kith test` causes no false KernelDisagrees alarm under
// CPU load. It runs `kith test` KITH_TEST_RUNS times, four at once, with one busy loop for every two CPUs.
func TestConnectivityCommandRaisesNoVerdictMismatch(t *testing.T) {
	setting := os.Getenv("KITH_TEST_RUNS")
	if setting == "" {
		t.Skip("NOT CHECKED here, but in make test-full: set KITH_TEST_RUNS")
	}
	runs, err := strconv.Atoi(setting)
	if err != nil || runs < 1 {
		t.Fatalf("KITH_TEST_RUNS=%q: want a positive number", setting)
	}
	program := kithCLIPath(t.Context(), t)
	var busy sync.WaitGroup
	defer busy.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout+time.Duration(runs)*time.Minute)
	defer cancel()
	for range max(1, runtime.NumCPU()/2) {
		busy.Go(func() {
			for ctx.Err() == nil {
				runtime.Gosched()
			}
		})
	}
	var group errgroup.Group
	group.SetLimit(4)
	for i := range runs {
		group.Go(func() error {
			start := time.Now()
			code, found, err := basics.KithTest(ctx, program, sharedCluster.Kubeconfig(), "--patience=60s")
			if code != 0 || err != nil {
				t.Errorf("run %d: exit code %d, %v: %+v", i+1, code, err, found)
			}
			t.Logf("run %d took %s", i+1, time.Since(start).Round(time.Second))
			return nil
		})
	}
	_ = group.Wait() // the runs report their own failures
	// an agent rechecks a mismatching flow record two seconds later, and only then raises the alarm
	time.Sleep(5 * time.Second)
	if err := unexpectedDisagreements(t.Context()); err != nil {
		t.Error(err)
	}
}
