package main

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
)

// A worker that exits within minStableUptime is restarted only after restartDelay. stopTimeout is how long a worker has
// to exit after SIGTERM.
const (
	steady   = 10 * time.Second
	pause    = 500 * time.Millisecond
	stopTime = 3 * time.Second
)

// supervise keeps a worker process running until ctx is canceled. The kubelet would also restart an exited container,
// but it waits 10 seconds the second time, and up to 5 minutes later on.
func supervise(ctx context.Context, carrier func(context.Context) *exec.Cmd, log *slog.Logger) {
	// The worker must not outlive the supervisor. Pdeathsig is tied to the thread that started the worker, so stay on
	// that thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for {
		began := time.Now()
		c := carrier(ctx)
		c.Stdout, c.Stderr = os.Stdout, os.Stderr
		c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		c.Cancel, c.WaitDelay = func() error { return c.Process.Signal(syscall.SIGTERM) }, stopTime
		err := c.Run()
		if ctx.Err() != nil {
			return
		}
		lived := time.Since(began)
		log.Warn("wireguard-go exited; restarting it", "lived", lived.Round(time.Millisecond), "end", err)
		if lived >= steady {
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// selfAsWorker returns a function that builds the command to run this program as the worker (-carry).
func itself() (func(context.Context) *exec.Cmd, error) {
	self, err := os.Executable()
	return func(ctx context.Context) *exec.Cmd {
		return exec.CommandContext(ctx, self, append(os.Args[1:], "-carry")...)
	}, err
}
