package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// tunnelBenchmark selects the benchmark that compares wireguard-go with 1,000 policies and with none. It runs in its
// own network namespaces.
const tunnelBenchmark = "^BenchmarkTunnelPolicy$"

// buildTunnelBenchmark compiles the test binary that contains the tunnel benchmark.
func (l *Lab) buildTunnelBenchmark(ctx context.Context) error {
	root := filepath.Dir(l.builder.Module)
	l.tunnelTestBinary = filepath.Join(root, "build", "tunnel.test")
	cmd := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-tags", "kernel", "-o", l.tunnelTestBinary, "./cmd/kith-agent/internal/agent")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the tunnel's benchmark: %w: %s", err, out)
	}
	return nil
}

// measureTunnel measures the effect of policies on the throughput and CPU cost of a TCP stream between two nodes.
func (l *Lab) measureTunnel(ctx context.Context, v rowValues) error {
	cmd := exec.CommandContext(ctx, l.tunnelTestBinary, "-test.run=^$", "-test.bench="+tunnelBenchmark, "-test.benchtime=1x")
	cmd.Dir = filepath.Join(filepath.Dir(l.builder.Module), "cmd", "kith-agent", "internal", "agent")
	cmd.Env = append(os.Environ(), "GOMAXPROCS=")
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("measure the tunnel: %w: %s", err, out)
	}
	kept, cost := benchmarkMetric(string(out), "kept-%"), benchmarkMetric(string(out), "CPU-of-plain-%")
	if kept == 0 || cost == 0 {
		return errors.New("measure the tunnel: no numbers in " + string(out))
	}
	v[rowTunnelThroughput], v[rowTunnelCost] = kept, cost/100
	return nil
}

// benchmarkMetric returns the number that precedes unit in Go benchmark output, or 0 if there is none.
func benchmarkMetric(text, unit string) float64 {
	before, _, ok := strings.Cut(text, " "+unit)
	fields := strings.Fields(before)
	if !ok || len(fields) == 0 {
		return 0
	}
	f, _ := strconv.ParseFloat(fields[len(fields)-1], 64)
	return f
}
