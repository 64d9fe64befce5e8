package main

import (
	"os/exec"
	"sync"
	"testing"
	"time"
)

func TestCPUTimeIncludesOrphansButNoOtherStage(t *testing.T) {
	if err := requireRoot(); err != nil {
		t.Skip("NOT CHECKED here: ", err)
	}
	measure := func(script string) time.Duration {
		return measureCPUTime(func() {
			for range 50 { // the counter must outlive a stage's earlier commands
				if err := exec.Command("true").Run(); err != nil {
					t.Error(err)
				}
			}
			// CombinedOutput returns once the orphan has closed the pipe too.
			if out, err := exec.Command("sh", "-c", script).CombinedOutput(); err != nil {
				t.Errorf("%s: %v: %s", script, err, out)
			}
		})
	}
	var busy, idle time.Duration
	var stages sync.WaitGroup
	// The kernel kills the loop after one second of CPU time, however busy the machine is.
	stages.Go(func() { busy = measure("(ulimit -t 1; while :; do :; done) &") })
	stages.Go(func() { idle = measure("sleep 1") })
	stages.Wait()
	if busy < 750*time.Millisecond || idle > busy/2 {
		t.Errorf("got %v for the busy orphan and %v for the idle command, want about one second and almost none", busy, idle)
	}
}
