package scale

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// process is a running child process.
type process struct{ cmd *exec.Cmd }

// startProcess starts cmd and appends its output to the log file NAME.log.
func (b *bench) startProcess(name string, cmd *exec.Cmd) (process, error) {
	log, err := os.OpenFile(filepath.Join(b.Logs, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return process{}, err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return process{}, fmt.Errorf("start %s: %w", name, err)
	}
	return process{cmd}, nil
}

func (p process) stop() error {
	if err := p.cmd.Process.Signal(unix.SIGTERM); err != nil {
		return err
	}
	return p.cmd.Wait()
}

// cpuTime returns the CPU time of all of the process's threads. The clock ID is the kernel's encoding of a process's
// CPU clock, as clock_getcpuclockid(3) computes it.
func (p process) cpuTime() (time.Duration, error) {
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^p.cmd.Process.Pid<<3|2), &t); err != nil {
		return 0, fmt.Errorf("read the CPU time of %s: %w", p.cmd, err)
	}
	return time.Duration(t.Nano()), nil
}

// memoryMiB returns a field of /proc/PID/status, such as VmRSS, in MiB.
func (p process) memoryMiB(field string) (float64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	if err != nil {
		return 0, err
	}
	_, value, _ := strings.Cut(string(status), field+":")
	var kiB float64
	if _, err := fmt.Sscan(value, &kiB); err != nil {
		return 0, fmt.Errorf("read %s of %s: %w", field, p.cmd, err)
	}
	return kiB / 1024, nil
}

// netnsPath returns a path by which other processes can open the namespace.
func netnsPath(ns netns.NsHandle) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), ns) }

// runIPBatch runs ip(8) commands in the calling thread's network namespace.
func runIPBatch(ctx context.Context, commands ...string) error {
	cmd := exec.CommandContext(ctx, "ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("run ip %q: %w: %s", commands, err, out)
	}
	return nil
}
