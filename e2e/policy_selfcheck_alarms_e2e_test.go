//go:build e2e

package e2e

import (
	"context"
	"flag"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// tamperedPod is the pod whose nftables rules TestStatusReportsKernelPolicyMismatch removes on purpose.
const tamperedPod = "selfcheck/back:8080"

var connectivityRuns = fixture.Flag(flag.Int, "connectivity-runs", "KITH_TEST_RUNS", fixture.ShortOrFull(0, 20), "runs of kith test under CPU load")

// TestConnectivityCommandRaisesNoVerdictMismatch checks that `kith test` causes no false KernelDisagrees alarm under
// CPU load. It runs `kith test` repeatedly, four at once, with one busy loop for every two CPUs.
func TestConnectivityCommandRaisesNoVerdictMismatch(t *testing.T) {
	runs := *connectivityRuns
	if runs == 0 {
		fixture.SkipUnlessFull(t, "saturates the machine for minutes")
	}
	if runs < 1 {
		t.Fatalf("-connectivity-runs=%d: want a positive number", runs)
	}
	program := sharedCluster.CLI.Path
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
			code, found, err := basics.RunKithTest(ctx, program, sharedCluster.Kubeconfig(), "--patience=60s")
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
	if err := sharedCluster.CheckNoDisagreement(t.Context(), tamperedPod); err != nil {
		t.Error(err)
	}
}
