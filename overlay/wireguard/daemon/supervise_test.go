package daemon

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestSupervisorRestartsKilledWorker checks that the worker is restarted each time it is killed, and that it exits with
// its supervisor.
func TestSupervisorRestartsKilledWorker(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pids")
	newWorker := func(ctx context.Context) *exec.Cmd {
		return exec.CommandContext(ctx, "sh", "-c", `echo $$ >> "$0"; exec sleep 300`, file)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		supervise(ctx, newWorker, slog.New(slog.DiscardHandler))
	}()
	last := 0
	for n := 1; n <= 4; n++ {
		last = waitForNthPID(t, file, n)
		if err := syscall.Kill(last, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	last = waitForNthPID(t, file, 5)
	cancel()
	<-done
	if err := syscall.Kill(last, 0); err == nil {
		t.Error("the worker still runs after its supervisor returned")
	}
}

// waitForNthPID waits for the nth worker to write its process ID to file, and returns that ID.
func waitForNthPID(t *testing.T, file string, n int) int {
	t.Helper()
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		text, _ := os.ReadFile(file)
		if lines := strings.SplitAfter(string(text), "\n"); len(lines) > n {
			pid, err := strconv.Atoi(strings.TrimSpace(lines[n-1]))
			if err != nil {
				t.Fatal(err)
			}
			return pid
		}
	}
	t.Fatalf("worker %d did not start", n)
	return 0
}
