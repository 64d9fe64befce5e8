package daemon

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/kithnet/kith/internal/task"
)

// A worker that exits within minStableUptime is restarted only after restartDelay. stopTimeout is how long a worker has
// to exit after SIGTERM.
const (
	minStableUptime = 10 * time.Second
	restartDelay    = 500 * time.Millisecond
	stopTimeout     = 3 * time.Second
)

// supervise keeps a worker process running until ctx is canceled. Leaving restarts to the kubelet would interrupt the
// tunnels for longer, because its backoff grows from 10 seconds to 5 minutes.
func supervise(ctx context.Context, newWorker func(context.Context) *exec.Cmd, log *slog.Logger) {
	// The worker must not outlive the supervisor. Pdeathsig is tied to the thread that started the worker, so stay on
	// that thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for {
		start := time.Now()
		c := newWorker(ctx)
		c.Stdout, c.Stderr = os.Stdout, os.Stderr
		c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		c.Cancel, c.WaitDelay = func() error { return c.Process.Signal(syscall.SIGTERM) }, stopTimeout
		err := c.Run()
		if ctx.Err() != nil {
			return
		}
		uptime := time.Since(start)
		log.Warn("wireguard-go exited; restarting it", "lived", uptime.Round(time.Millisecond), "end", err)
		if uptime >= minStableUptime {
			continue
		}
		if !task.Sleep(ctx, restartDelay) {
			return
		}
	}
}

// workerCommandFactory returns a function that builds the command to run this program as the worker, by adding the flag
// -carry.
func workerCommandFactory() (func(context.Context) *exec.Cmd, error) {
	self, err := os.Executable()
	return func(ctx context.Context) *exec.Cmd {
		return exec.CommandContext(ctx, self, append(os.Args[1:], "-carry")...)
	}, err
}
