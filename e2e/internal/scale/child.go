package scale

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
)

// ChildCommand is the subcommand with which Child.Run re-executes the program. When main sees it as the first
// argument, main must call its benchmark's ChildMain with the second argument.
const ChildCommand = "inside"

// Child describes a process that measures one size of a benchmark, in new PID, mount and network namespaces.
type Child struct {
	Nodes   int
	Timeout time.Duration
	Output  string // directory for the logs of all sizes; empty: discard logs
}

// childInput is the argument of the child process.
type childInput[Job any] struct {
	Child
	Job Job
}

// Run runs the child process, and decodes its results, which may be partial if it fails. newJob returns the input for
// ServeChildJob, given a scratch directory and a directory for logs.
func (c Child) Run(ctx context.Context, newJob func(dir, logs string) any, results any) (err error) {
	dir, err := os.MkdirTemp("", "kith-scale-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	logs := dir
	if c.Output != "" {
		logs = filepath.Join(c.Output, strconv.Itoa(c.Nodes))
	}
	encoded, err := json.Marshal(childInput[any]{c, newJob(dir, logs)})
	if err := errors.Join(err, os.MkdirAll(logs, 0o755)); err != nil {
		return err
	}
	// The child enforces c.Limit itself, so that it can return partial results. This later timeout is a backstop.
	ctx, cancel := context.WithTimeout(ctx, c.Timeout+time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, "/proc/self/exe", ChildCommand, string(encoded))
	child.Stderr = os.Stderr
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNET, Unshareflags: syscall.CLONE_NEWNS, Setpgid: true,
	}
	// Give the child a stdin pipe. The child exits when the pipe closes, which happens even if this process is killed.
	if _, err := child.StdinPipe(); err != nil {
		return err
	}
	output, err := child.Output()
	if len(output) > 0 {
		err = errors.Join(err, json.Unmarshal(output, results))
	}
	return err
}

// ServeChildJob is the child's side of Child.Run. It decodes the job, calls measure, and writes the results as JSON
// even if measure fails.
func ServeChildJob[Job any](ctx context.Context, encoded string, out io.Writer, measure func(context.Context, Job) (any, error)) error {
	if os.Getpid() != 1 {
		return errors.New("this command is internal: it must be the first process of a new PID namespace")
	}
	var input childInput[Job]
	if err := json.Unmarshal([]byte(encoded), &input); err != nil {
		return fmt.Errorf("decode job: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, input.Timeout)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // returns when the parent has exited
		cancel()
	}()
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	results, err := measure(ctx, input.Job)
	if err != nil && input.Output == "" {
		err = fmt.Errorf("%w (use -output to keep the logs)", err)
	}
	return errors.Join(err, json.NewEncoder(out).Encode(results))
}
