// Package scale measures real agents against a real API server and etcd that hold a large simulated cluster.
//
// Input: Options. Output: a Markdown table with one column per cluster size.
//
// Invariants: each cluster size runs in a child process with new PID, mount and network namespaces. The network
// namespace has no link to the host, and the kernel removes every process, mount and interface when the child exits.
//
// Out of scope: kubelets, controllers and pod traffic. Simulated nodes are WireGuard peers that never respond, and do
// not gossip.
package scale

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
)

// Options configures a benchmark run.
type Options struct {
	Sizes          []int   // cluster sizes to measure, in nodes
	Pods, Policies float64 // number of pods and of policies per node
	Agents, Rounds int
	RepeatFor      time.Duration // a phase starts no new round after running this long
	RepeatUntil    time.Time     // after this time, no phase is repeated
	Timeout        time.Duration // timeout for each cluster size
	Phases         string        // regular expression that selects the phases to run
	Kubernetes     string        // minor release of the API server; empty: the default of the tests
	Agent          string        // path of kith-agent; empty: build it
	CLI            string        // path of kith; empty: build it
	Output         string        // directory for logs and profiles; empty: discard logs, and do not profile
}

// job is the input of the child process.
type job struct {
	Options
	Nodes    int
	Dir      string // scratch directory
	Logs     string
	Bin      string // directory of Kith's binaries
	Set      artifacts.Set
	Manifest string
}

const maxNodes = 5000

func (o Options) variant() artifacts.Variant { return artifacts.Variant{Kubernetes: o.Kubernetes} }

func (o Options) validate() error {
	if _, err := regexp.Compile(o.Phases); err != nil {
		return fmt.Errorf("parse phases: %w", err)
	}
	switch {
	case o.Agents < 1 || o.Agents > 10 || o.Rounds < 1 || o.Rounds > 20:
		return errors.New("want 1 to 10 agents and 1 to 20 rounds")
	case len(o.Sizes) == 0 || slices.Min(o.Sizes) <= o.Agents || slices.Max(o.Sizes) > maxNodes:
		return fmt.Errorf("want more nodes than agents, and at most %d", maxNodes)
	case o.Pods < 1 || o.Pods > 200 || o.Policies < 0 || o.Policies > 1000:
		return errors.New("want 1 to 200 pods and at most 1000 policies per node")
	}
	return nil
}

// Run measures each size and writes the table. If a size fails, the table has the results up to the failure.
func Run(ctx context.Context, o Options, out io.Writer) (err error) {
	if err := o.validate(); err != nil {
		return err
	}
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	root := filepath.Dir(builder.Module)
	j := job{Options: o, Bin: filepath.Join(root, "build", "scale"), Manifest: filepath.Join(root, "deploy", "kith.yaml")}
	if j.Set, err = builder.VariantSet(ctx, artifacts.Tests, o.variant()); err != nil {
		return err
	}
	builder.Logf("building Kith")
	build := exec.CommandContext(ctx, "go", "build", "-o", j.Bin+"/", "./policy/history/simulate")
	if o.needsAgents() {
		build.Args = append(build.Args, "./cmd/kith", "./cmd/kith-agent", "./cmd/kith-wireguard", "./cmd/kith-cni", "./overlay/internal/fakeclaims")
	}
	build.Dir, build.Stderr = root, os.Stderr
	if err := build.Run(); err != nil {
		return fmt.Errorf("build Kith: %w", err)
	}
	var columns []results
	for _, j.Nodes = range o.Sizes {
		builder.Logf("measuring %d nodes", j.Nodes)
		column, failed := j.runChild(ctx)
		if columns = append(columns, column); failed != nil {
			err = errors.Join(err, fmt.Errorf("measure %d nodes: %w", j.Nodes, failed))
		}
	}
	builder.Logf("done")
	return errors.Join(err, writeTable(out, o, columns))
}

// runChild measures one cluster size in a child process with new namespaces, and returns its results.
func (j job) runChild(ctx context.Context) (r results, err error) {
	err = Child{Nodes: j.Nodes, Timeout: j.Timeout, Output: j.Output}.Run(ctx, func(dir, logs string) any {
		j.Dir, j.Logs = dir, logs
		return j
	}, &r)
	return r, err
}

// ChildMain is the child process: it builds one cluster, measures it, and writes the results as JSON.
func ChildMain(ctx context.Context, encoded string, out io.Writer) error {
	return ServeChildJob(ctx, encoded, out, func(ctx context.Context, j job) (any, error) {
		b := &bench{job: j, startTime: time.Now(), results: results{}}
		err := b.run(ctx)
		return b.results, err
	})
}
