//go:build e2e

package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// benchCluster is a benchmark and the cluster that it runs on.
type benchCluster struct {
	*testing.B
	*cluster.Cluster
}

// openCluster opens the cluster that KITH_E2E_CLUSTER names, or starts one for the benchmark.
func openCluster(b *testing.B) *cluster.Cluster {
	b.Helper()
	if os.Geteuid() != 0 {
		b.Fatal("this makes network namespaces and mounts: run it as root")
	}
	builder, err := artifacts.New(os.Stderr)
	fixture.MustDo(b, "find parts", err)
	dir := filepath.Join(builder.Cache, "run")
	if name := os.Getenv("KITH_E2E_CLUSTER"); name != "" {
		c, err := cluster.Open(dir, name, os.Stderr)
		fixture.MustDo(b, "open cluster", err)
		return c
	}
	set, err := builder.Cluster(b.Context(), artifacts.Tests)
	fixture.MustDo(b, "build parts", err)
	archive, err := builder.Kith(b.Context())
	fixture.MustDo(b, "build Kith", err)
	c, err := cluster.Up(b.Context(), dir, cluster.Spec{Name: "bench", Nodes: 2, CNI: cluster.Kith, Stack: cluster.IPv4, Owner: cluster.Self()}, set, os.Stderr)
	if c != nil {
		b.Cleanup(func() {
			if err := c.Down(); err != nil {
				b.Error(err)
			}
		})
	}
	fixture.MustDo(b, "bring cluster up", err)
	fixture.MustDo(b, "install Kith", c.Install(b.Context(), archive, filepath.Join(filepath.Dir(builder.Module), "deploy", "kith.yaml")))
	return c
}

// agentRSS returns the resident set size of a node's agent in kB.
func (c *benchCluster) agentRSS(node string) int {
	c.Helper()
	pids, err := c.Processes(node, "kith-agent")
	fixture.MustDo(c.B, "find agent", err)
	if len(pids) != 1 {
		c.Fatalf("%d agents run on %s", len(pids), node)
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pids[0]))
	fixture.MustDo(c.B, "read memory", err)
	_, rest, _ := strings.Cut(string(text), "VmRSS:")
	kB, err := strconv.Atoi(strings.Fields(rest + " ?")[0])
	fixture.MustDo(c.B, "read VmRSS", err)
	return kB
}

func (c *benchCluster) kubectl(args ...string) {
	c.Helper()
	_, err := c.Kubectl(c.Context(), args...)
	fixture.MustDo(c.B, "use the cluster", err)
}
