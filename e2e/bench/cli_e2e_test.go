//go:build e2e

package bench

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	cliNamespace = "ask"
	cliRuns      = 11
)

// BenchmarkAsk measures the latency of CLI queries. It reports the median wall time of `kith why`, and of `kith flows
// --last 100`.
func BenchmarkAsk(b *testing.B) {
	c := &benchCluster{B: b, Cluster: openCluster(b)}
	builder, err := artifacts.New(os.Stderr)
	fixture.MustDo(b, "find parts", err)
	program := filepath.Join(b.TempDir(), "kith")
	build := exec.CommandContext(b.Context(), "go", "build", "-o", program, "./cmd/kith")
	build.Dir = filepath.Dir(builder.Module)
	out, err := build.CombinedOutput()
	fixture.MustDo(b, "build kith: "+string(out), err)
	archive, err := builder.Image(b.Context(), "flows")
	fixture.MustDo(b, "build image", err)
	fixture.MustDo(b, "load image", c.Load(b.Context(), archive))
	b.Cleanup(func() {
		if _, err := c.Kubectl(context.Background(), "delete", "namespace", cliNamespace, "--timeout=300s"); err != nil {
			b.Error(err)
		}
	})
	pods := "apiVersion: v1\nkind: Namespace\nmetadata: {name: " + cliNamespace + "}\n---"
	for i, name := range []string{"client", "server"} {
		pods += fmt.Sprintf(serverPodTemplate, name, cliNamespace, c.Members[i].Name, artifacts.FlowsImage)
	}
	fixture.MustDo(b, "make pods", c.Apply(b.Context(), pods))
	c.kubectl("-n", cliNamespace, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=180s")
	for b.Loop() {
		for name, args := range map[string][]string{
			"why_ms": {"why", cliNamespace + "/client", cliNamespace + "/server:8080"}, "flows_ms": {"flows", "--last", "100"},
		} {
			var durations []time.Duration
			for range cliRuns {
				cmd := exec.CommandContext(b.Context(), program, args...)
				cmd.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig())
				start := time.Now()
				out, err := cmd.CombinedOutput()
				fixture.MustDo(b, string(out), err)
				durations = append(durations, time.Since(start))
			}
			slices.Sort(durations)
			b.ReportMetric(float64(durations[cliRuns/2].Milliseconds()), name)
		}
	}
	b.ReportMetric(0, "ns/op")
}
