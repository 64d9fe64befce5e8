// Package meshscale measures a full mesh of real agents, with gossip and WireGuard sessions, against a real API server.
//
// Input: Options. Output: a Markdown table with one column per mesh size. It has the time and the resources that the
// mesh needs to converge after a cold start, a join, a key rotation and a healed partition, and its cost when idle.
// With Options.Simulate, it has the cost for one real agent among the simulated peers of cmd/simpeers.
//
// Invariants:
//   - Each size runs in a child process with new PID, mount and network namespaces, without a link to the host.
//   - A mesh counts as converged only after a packet has passed through the tunnel from every real node to every other node.
//
// Out of scope: kubelets, remote pods and policies. Package scale measures their cost.
package meshscale

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/scale"
)

// Options configures a benchmark run.
type Options struct {
	Sizes   []int         // mesh sizes to measure, in nodes
	Timeout time.Duration // timeout for each size
	Agent   string        // path of kith-agent; empty: build it
	Output  string        // directory for logs and profiles; empty: discard logs, and do not profile
	Phases  string        // regular expression that selects the phases after the cold start; empty: all

	Simulate bool   // simulate all nodes but two
	Compare  string // a commit to measure after the checkout; may be empty
}

// job is the input of the child process.
type job struct {
	Cluster scale.ClusterOptions
	Profile bool
	Phases  *regexp.Regexp
}

// The nodes share one /24, and each side of the partition needs two nodes.
const minNodes, maxNodes = 4, 200

// With fewer simulated peers, the control plane's packets would hide the end of gossip. Their gossip takes about a core
// per 500 peers.
const minSimulatedNodes, maxSimulatedNodes = 30, 500

// Run measures each size and writes the table. If a size fails, the table has the results up to the failure.
func Run(ctx context.Context, o Options, out io.Writer) error {
	fewest, most := minNodes, maxNodes
	if o.Simulate {
		fewest, most = minSimulatedNodes, maxSimulatedNodes
	}
	if len(o.Sizes) == 0 || slices.Min(o.Sizes) < fewest || slices.Max(o.Sizes) > most {
		return fmt.Errorf("want %d to %d nodes", fewest, most)
	}
	if o.Agent != "" && (o.Simulate || o.Compare != "") {
		return errors.New("-agent cannot be combined with -simulate or -compare")
	}
	phases, err := regexp.Compile(o.Phases)
	if err != nil {
		return fmt.Errorf("parse -phases: %w", err)
	}
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	j := job{Phases: phases, Profile: o.Output != "", Cluster: scale.ClusterOptions{Agent: o.Agent}}
	if j.Cluster.Set, err = builder.ClusterSet(ctx, artifacts.Tests); err != nil {
		return err
	}
	builder.Logf("building Kith")
	commits, bins := slices.Compact([]string{"", o.Compare}), map[string]string{}
	for _, commit := range commits {
		if bins[commit], err = o.build(ctx, builder, commit); err != nil {
			return err
		}
	}
	var columns []column
	for _, nodes := range o.Sizes {
		for _, commit := range commits {
			subject := fmt.Sprintf("%d nodes of %s", nodes, cmp.Or(commit, "the checkout"))
			builder.Logf("measuring %s", subject)
			j.Cluster.Bin, j.Cluster.Manifest = bins[commit], filepath.Join(bins[commit], "kith.yaml")
			c, failed := j.runChild(ctx, o, nodes, commit)
			if columns = append(columns, c); failed != nil {
				err = errors.Join(err, fmt.Errorf("measure %s: %w", subject, failed))
			}
		}
	}
	builder.Logf("done")
	return errors.Join(err, o.writeTable(out, columns))
}

// runChild measures one size in a child process with new namespaces, and returns its results.
func (j job) runChild(ctx context.Context, o Options, nodes int, commit string) (c column, err error) {
	j.Cluster.Nodes = nodes
	if o.Simulate {
		j.Cluster.Nodes, j.Cluster.Simulated = realNodes, nodes-realNodes
	}
	if o.Output != "" {
		o.Output = filepath.Join(o.Output, commit)
	}
	err = scale.Child{Nodes: nodes, Timeout: o.Timeout, Output: o.Output}.Run(ctx, func(dir, logs string) any {
		j.Cluster.Dir, j.Cluster.Logs = dir, logs
		return j
	}, &c)
	c.Nodes, c.Commit = nodes, commit
	return c, err
}

// ChildMain is the child process: it builds one mesh, measures it, and writes the results as JSON.
func ChildMain(ctx context.Context, encoded string, out io.Writer) error {
	return scale.ServeChildJob(ctx, encoded, out, func(ctx context.Context, j job) (any, error) {
		m := &mesh{job: j, started: time.Now()}
		run := m.run
		if j.Cluster.Simulated > 0 {
			run = m.runAmongSimulatedPeers
		}
		err := run(ctx)
		return m.results, err
	})
}
