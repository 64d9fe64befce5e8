// Package meshscale measures a full mesh of real agents, with gossip and WireGuard sessions, against a real API server.
//
// Input: Options. Output: a Markdown table with one column per mesh size. It has the time and the resources that the
// mesh needs to converge after a cold start, a join, a key rotation and a healed partition, and its cost when idle.
//
// Invariants:
//   - Each size runs in a child process with new PID, mount and network namespaces, without a link to the host.
//   - A mesh counts as converged only after a packet has passed through the tunnel from every node to every other.
//
// Out of scope: kubelets, pods and policies. Package scale measures their cost.
package meshscale

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/scale"
)

// InsideCommand is the subcommand with which Run re-executes the program as a child process. When main sees it as the
// first argument, main must call Inside with the second argument.
const InsideCommand = "inside"

// Options configures a benchmark run.
type Options struct {
	Sizes  []int         // mesh sizes to measure, in nodes
	Limit  time.Duration // timeout for each size
	Agent  string        // path of kith-agent; empty: build it
	Output string        // directory for logs and profiles; empty: discard logs, and do not profile
}

// job is the input of the child process.
type job struct {
	Cluster scale.ClusterOptions
	Limit   time.Duration
	Profile bool
}

// The nodes share one /24, and each side of the partition needs two nodes.
const minNodes, maxNodes = 4, 200

// Run measures each size and writes the table. If a size fails, the table has the results up to the failure.
func Run(ctx context.Context, o Options, out io.Writer) error {
	if len(o.Sizes) == 0 || slices.Min(o.Sizes) < minNodes || slices.Max(o.Sizes) > maxNodes {
		return fmt.Errorf("want %d to %d nodes", minNodes, maxNodes)
	}
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	root := filepath.Dir(builder.Module)
	j := job{Limit: o.Limit, Profile: o.Output != "", Cluster: scale.ClusterOptions{
		Agent: o.Agent, Bin: filepath.Join(root, "build", "meshscale"), Manifest: filepath.Join(root, "deploy", "kith.yaml"),
	}}
	if j.Cluster.Set, err = builder.Cluster(ctx, artifacts.Tests); err != nil {
		return err
	}
	builder.Say("building Kith")
	build := exec.CommandContext(ctx, "go", "build", "-o", j.Cluster.Bin+"/", "./cmd/kith-agent", "./cmd/kith-wireguard")
	build.Dir, build.Stderr = root, os.Stderr
	if err := build.Run(); err != nil {
		return fmt.Errorf("build Kith: %w", err)
	}
	var columns []column
	for _, nodes := range o.Sizes {
		builder.Say("measuring %d nodes", nodes)
		j.Cluster.Nodes = nodes
		c, failed := j.runChild(ctx, o.Output)
		if columns = append(columns, c); failed != nil {
			err = errors.Join(err, fmt.Errorf("measure %d nodes: %w", nodes, failed))
		}
	}
	builder.Say("done")
	return errors.Join(err, writeTable(out, columns))
}

// runChild measures one size in a child process with new namespaces, and returns its results.
func (j job) runChild(ctx context.Context, output string) (c column, err error) {
	c.Nodes = j.Cluster.Nodes
	if j.Cluster.Dir, err = os.MkdirTemp("", "kith-mesh-"); err != nil {
		return c, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(j.Cluster.Dir)) }()
	if j.Cluster.Logs = j.Cluster.Dir; output != "" {
		j.Cluster.Logs = filepath.Join(output, strconv.Itoa(c.Nodes))
	}
	encoded, err := json.Marshal(j)
	if err := errors.Join(err, os.MkdirAll(j.Cluster.Logs, 0o755)); err != nil {
		return c, err
	}
	// The child enforces j.Limit itself, so that it can return partial results. This later timeout is a backstop.
	ctx, cancel := context.WithTimeout(ctx, j.Limit+time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, "/proc/self/exe", InsideCommand, string(encoded))
	child.Stderr = os.Stderr
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNET, Unshareflags: syscall.CLONE_NEWNS, Setpgid: true,
	}
	// The child exits when this pipe closes, which happens even if this process is killed.
	if _, err := child.StdinPipe(); err != nil {
		return c, err
	}
	results, err := child.Output()
	if len(results) > 0 {
		err = errors.Join(err, json.Unmarshal(results, &c))
	}
	return c, err
}

// Inside is the child process: it builds one mesh, measures it, and writes the results as JSON.
func Inside(ctx context.Context, encoded string, out io.Writer) error {
	if os.Getpid() != 1 {
		return errors.New("this command is internal: it must be the first process of a new PID namespace")
	}
	m := &mesh{started: time.Now()}
	if err := json.Unmarshal([]byte(encoded), &m.job); err != nil {
		return fmt.Errorf("decode job: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, m.Limit)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // returns when the parent has exited
		cancel()
	}()
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	m.results.Nodes = m.Cluster.Nodes
	err := m.run(ctx)
	if err != nil && !m.Profile {
		err = fmt.Errorf("%w (use -output to keep the logs)", err)
	}
	return errors.Join(err, json.NewEncoder(out).Encode(m.results))
}
