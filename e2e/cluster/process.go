package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/noproxy"
)

// Process identifies a process that this package started. The start time distinguishes it from a later process with the
// same PID.
type Process struct {
	PID   int
	Start string
}

// CurrentProcess returns the current process.
func CurrentProcess() Process {
	start, _ := readProcStat(os.Getpid())
	return Process{PID: os.Getpid(), Start: start}
}

// spawn starts a process in a new session, so that it outlives the caller. Its output is appended to the log file.
func spawn(logPath string, args ...string) (Process, error) {
	out, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return Process{}, err
	}
	defer out.Close()
	cmd := withoutProxy(exec.Command(args[0], args[1:]...))
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return Process{}, err
	}
	start, state := readProcStat(cmd.Process.Pid)
	// Reap the child if it exits before this process does.
	go cmd.Wait()
	if state == "" {
		return Process{}, fmt.Errorf("%s ended at once, see %s", filepath.Base(args[0]), logPath)
	}
	return Process{PID: cmd.Process.Pid, Start: start}, nil
}

// withoutProxy prepares a command that runs inside the cluster, from where the user's HTTP proxy is unreachable.
func withoutProxy(cmd *exec.Cmd) *exec.Cmd {
	cmd.Env = noproxy.Strip(os.Environ())
	return cmd
}

// readProcStat returns the start time and state of a process from /proc, or empty strings if it does not exist.
func readProcStat(pid int) (start, state string) {
	content, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return "", ""
	}
	// The command name in parentheses may contain any character, so parse from the last parenthesis.
	_, rest, _ := strings.Cut(string(content[strings.LastIndexByte(string(content), ')'):]), " ")
	fields := strings.Fields(rest)
	if len(fields) < 20 {
		return "", ""
	}
	return fields[19], fields[0]
}

func (p Process) alive() bool {
	start, state := readProcStat(p.PID)
	return p.PID > 0 && start == p.Start && state != "Z" && state != "X"
}

// kill sends SIGKILL to the process and waits for it to exit.
func (p Process) kill() error {
	if !p.alive() {
		return nil
	}
	if err := unix.Kill(p.PID, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill %d: %w", p.PID, err)
	}
	return p.waitExit()
}

// waitExit waits up to a minute for the process to exit. A node's init process can be slow, because its exit kills all
// other processes and unmounts their file systems.
func (p Process) waitExit() error {
	for range 3000 {
		if !p.alive() {
			return nil
		}
		time.Sleep(20 * time.Millisecond)
	}
	return fmt.Errorf("process %d does not end", p.PID)
}

// serveOutside starts a server on the external host that responds with the client's source address.
func (c *Cluster) serveOutside() error {
	var err error
	c.Host, err = c.spawnOutside(filepath.Join(c.dir, "outside.log"), c.Set.Bin("node"), "outside", ":8080")
	if err != nil {
		return fmt.Errorf("server on the outside host: %w", err)
	}
	return c.save()
}

func (c *Cluster) spawnOutside(logPath string, args ...string) (Process, error) {
	var p Process
	err := inNetns(c.outsideNetns(), func() error {
		var err error
		p, err = spawn(logPath, args...)
		return err
	})
	return p, err
}

// Outside returns a command that runs on the external host.
func (c *Cluster) Outside(args ...string) *exec.Cmd {
	return c.OutsideCommand(context.Background(), args...)
}

// OutsideRun runs a command on the external host and returns its standard output.
func (c *Cluster) OutsideRun(ctx context.Context, args ...string) (string, error) {
	return commandOutput(c.OutsideCommand(ctx, args...))
}

// OutsideCommand returns a command that runs in the network namespace of the external host.
func (c *Cluster) OutsideCommand(ctx context.Context, args ...string) *exec.Cmd {
	namespace := "--net=" + filepath.Join(netnsDir, c.outsideNetns())
	return withoutProxy(exec.CommandContext(ctx, "nsenter", append([]string{namespace, "--"}, args...)...))
}

// ExecOutput runs a command inside a node and returns its standard output.
func (c *Cluster) ExecOutput(node string, args ...string) (string, error) {
	cmd, err := c.NodeCommand(node, args...)
	if err != nil {
		return "", err
	}
	return commandOutput(cmd)
}

// commandOutput runs a command and returns its standard output. On failure, the error includes its standard error.
func commandOutput(cmd *exec.Cmd) (string, error) {
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("%s: %w: %s", filepath.Base(cmd.Path), err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

// NodeCommand returns a command that runs inside a node.
func (c *Cluster) NodeCommand(node string, args ...string) (*exec.Cmd, error) {
	initProcess, err := c.nodeInit(node)
	if err != nil {
		return nil, err
	}
	// nsenter keeps the caller's environment, so set the node's PATH.
	enter := append([]string{"--target", strconv.Itoa(initProcess.PID), "--all", "--", "env", "PATH=" + nodeSearchPath}, args...)
	return withoutProxy(exec.Command("nsenter", enter...)), nil
}

var errNotRunning = errors.New("node is not running")

// NodeRootDir returns the host path of a node's root directory, including the node's mounts.
func (c *Cluster) NodeRootDir(name string) (string, error) {
	initProcess, err := c.nodeInit(name)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("/proc/%d/root", initProcess.PID), nil
}

// nodeInit returns the node's init process, with its host PID.
func (c *Cluster) nodeInit(name string) (Process, error) {
	n, err := c.nodeByName(name)
	if err != nil {
		return Process{}, err
	}
	if !n.Process.alive() {
		return Process{}, fmt.Errorf("%s: %w", name, errNotRunning)
	}
	content, err := os.ReadFile(filepath.Join(c.NodeDir(name), "pid"))
	if err != nil {
		return Process{}, fmt.Errorf("%s: %w", name, err)
	}
	pid, err := strconv.Atoi(string(content))
	if err != nil {
		return Process{}, fmt.Errorf("%s: %w", name, err)
	}
	start, _ := readProcStat(pid)
	return Process{PID: pid, Start: start}, nil
}
