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
)

const (
	askSpace = "ask"
	askTimes = 11
)

// BenchmarkAsk reports the median wall time of kith why, and of kith flows for the last 100 records.
func BenchmarkAsk(b *testing.B) {
	c := &running{B: b, Cluster: openCluster(b)}
	builder, err := artifacts.New(os.Stderr)
	must(b, "find parts", err)
	program := filepath.Join(b.TempDir(), "kith")
	build := exec.CommandContext(b.Context(), "go", "build", "-o", program, "./cmd/kith")
	build.Dir = filepath.Dir(builder.Module)
	out, err := build.CombinedOutput()
	must(b, "build kith: "+string(out), err)
	archive, err := builder.Image(b.Context(), "flows")
	must(b, "build image", err)
	must(b, "load image", c.Load(b.Context(), archive))
	b.Cleanup(func() {
		if _, err := c.Kubectl(context.Background(), "delete", "namespace", askSpace, "--timeout=300s"); err != nil {
			b.Error(err)
		}
	})
	pods := "apiVersion: v1\nkind: Namespace\nmetadata: {name: " + askSpace + "}\n---"
	for i, name := range []string{"client", "server"} {
		pods += fmt.Sprintf(recordsPod, name, askSpace, c.Members[i].Name, artifacts.FlowsImage)
	}
	must(b, "make pods", c.Apply(b.Context(), pods))
	c.kubectl("-n", askSpace, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=180s")
	for b.Loop() {
		for name, args := range map[string][]string{
			"why_ms": {"why", askSpace + "/client", askSpace + "/server:8080"}, "flows_ms": {"flows", "--last", "100"},
		} {
			var took []time.Duration
			for range askTimes {
				cmd := exec.CommandContext(b.Context(), program, args...)
				cmd.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig())
				began := time.Now()
				out, err := cmd.CombinedOutput()
				must(b, string(out), err)
				took = append(took, time.Since(began))
			}
			slices.Sort(took)
			b.ReportMetric(float64(took[askTimes/2].Milliseconds()), name)
		}
	}
	b.ReportMetric(0, "ns/op")
}
