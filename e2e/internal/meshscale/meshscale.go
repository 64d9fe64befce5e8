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
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/scale"
)

// Options configures a benchmark run.
type Options struct {
	Sizes  []int         // mesh sizes to measure, in nodes
	Limit  time.Duration // timeout for each size
	Agent  string        // path of kith-agent; empty: build it
	Output string        // directory for logs and profiles; empty: discard logs, and do not profile
	Phases string        // regular expression that selects the phases after the cold start; empty: all
}

// job is the input of the child process.
type job struct {
	Cluster scale.ClusterOptions
	Profile bool
	Phases  *regexp.Regexp
}

// The nodes share one /24, and each side of the partition needs two nodes.
const minNodes, maxNodes = 4, 200

// Run measures each size and writes the table. If a size fails, the table has the results up to the failure.
func Run(ctx context.Context, o Options, out io.Writer) error {
	if len(o.Sizes) == 0 || slices.Min(o.Sizes) < minNodes || slices.Max(o.Sizes) > maxNodes {
		return fmt.Errorf("want %d to %d nodes", minNodes, maxNodes)
	}
	phases, err := regexp.Compile(o.Phases)
	if err != nil {
		return fmt.Errorf("parse -phases: %w", err)
	}
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	root := filepath.Dir(builder.Module)
	j := job{Phases: phases, Profile: o.Output != "", Cluster: scale.ClusterOptions{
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
		c, failed := j.runChild(ctx, o)
		if columns = append(columns, c); failed != nil {
			err = errors.Join(err, fmt.Errorf("measure %d nodes: %w", nodes, failed))
		}
	}
	builder.Say("done")
	return errors.Join(err, writeTable(out, columns))
}

// runChild measures one size in a child process with new namespaces, and returns its results.
func (j job) runChild(ctx context.Context, o Options) (c column, err error) {
	c.Nodes = j.Cluster.Nodes
	err = scale.Child{Nodes: c.Nodes, Limit: o.Limit, Output: o.Output}.Run(ctx, func(dir, logs string) any {
		j.Cluster.Dir, j.Cluster.Logs = dir, logs
		return j
	}, &c)
	return c, err
}

// Inside is the child process: it builds one mesh, measures it, and writes the results as JSON.
func Inside(ctx context.Context, encoded string, out io.Writer) error {
	return scale.RunInside(ctx, encoded, out, func(ctx context.Context, j job) (any, error) {
		m := &mesh{job: j, started: time.Now(), results: column{Nodes: j.Cluster.Nodes}}
		err := m.run(ctx)
		return m.results, err
	})
}
