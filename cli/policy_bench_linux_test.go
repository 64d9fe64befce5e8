package cli

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

var (
	benchProgram = flag.String("cli", "", "the absolute path of a build of kith that BenchmarkPolicyCommands runs instead of this one")
	benchDir     = flag.String("keep", "", "a directory in which BenchmarkPolicyCommands keeps its inputs and outputs")
)

// benchCommand is a subcommand of `kith policy`, with arguments that name the files of repositoryShape.files.
type benchCommand struct{ name, args string }

func benchCommands() []benchCommand {
	const (
		all     = " -f workloads.yaml -f policies.yaml"
		suggest = "suggest -A --allow-gaps --flows flows.json -f workloads.yaml -f pods.yaml"
		diff    = "diff policies.yaml changed.yaml -f workloads.yaml"
	)
	return []benchCommand{
		{"check", "check --from team0/deploy/app1 --to team0/svc/app0 --port 80" + all},
		{"lint", "lint" + all},
		{"lint-sarif", "lint -o sarif" + all},
		{"diff", diff},
		{"diff-markdown", diff + " -o markdown"},
		{"diff-flows-json", diff + " --flows flows.json -f pods.yaml -o json"},
		{"diff-first-policies", "diff none.yaml policies.yaml -f workloads.yaml"},
		{"matrix-to-one", "matrix --ports 8000 --to team0/app=app0" + all},
		{"matrix-list", "matrix --ports 8000 -o list" + all},
		{"matrix-to-one-json", "matrix --ports 8000 --to team0/app=app0 -o json" + all},
		{"matrix-expect", "matrix --expect expected.txt" + all},
		{"suggest", suggest},
		{"suggest-existing", suggest + " -f policies.yaml"},
		{"suggest-denied-json", suggest + " -f changed.yaml --denied -o json"},
		{"suggest-namespace", suggest + " --by namespace"},
		{"suggest-namespace-existing", suggest + " --by namespace -f policies.yaml"},
		{"convert-calico", "convert -f calico.yaml"},
		{"convert-cilium-json", "convert -f cilium.yaml --pod-cidr 10.244.0.0/16 --node-cidr 192.168.0.0/24 -o json"},
		{"convert-admin", "convert -f admin.yaml"},
	}
}

// BenchmarkPolicyCommands runs each offline command on repositories of 100 and 1,000 workloads, in a process of its
// own. It reports the processor time and the peak resident memory for 1,000 workloads, and by what factor the time and
// the output have grown. The target for x-time is at most 15, unless x-output is larger.
func BenchmarkPolicyCommands(b *testing.B) {
	for _, shape := range repositoryShapes() {
		b.Run(shape.name, func(b *testing.B) {
			smallDir, largeDir := shape.write(b, 100), shape.write(b, 1000)
			for _, command := range benchCommands() {
				b.Run(command.name, func(b *testing.B) {
					var small, large commandCost
					for b.Loop() {
						small.add(b, smallDir, command)
						large.add(b, largeDir, command)
					}
					b.ReportMetric(0, "ns/op")
					b.ReportMetric(large.processorTime.Seconds()/float64(b.N), "cpu-s")
					b.ReportMetric(float64(large.peakBytes)/1e6, "peak-MB")
					b.ReportMetric(float64(large.processorTime)/float64(small.processorTime), "x-time")
					b.ReportMetric(float64(large.outputBytes)/float64(small.outputBytes), "x-output")
				})
			}
		})
	}
}

// write returns a directory with the files for a number of workloads.
func (s repositoryShape) write(b testing.TB, workloads int) (dir string) {
	b.Helper()
	dir = filepath.Join(cmp.Or(*benchDir, b.TempDir()), fmt.Sprint(s.name, "-", workloads))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		b.Fatal(err)
	}
	for name, text := range s.files(workloads) {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o644); err != nil {
			b.Fatal(err)
		}
	}
	return dir
}

// commandCost is the cost of all runs of a command.
type commandCost struct {
	processorTime          time.Duration
	peakBytes, outputBytes int64
}

// add runs a command in dir, and writes its output to a file there.
func (c *commandCost) add(b *testing.B, dir string, command benchCommand) {
	b.Helper()
	self, err := os.Executable()
	if err != nil {
		b.Fatal(err)
	}
	program := cmp.Or(*benchProgram, self)
	out, err := os.Create(filepath.Join(dir, command.name+"."+filepath.Base(program)+".out"))
	if err != nil {
		b.Fatal(err)
	}
	defer out.Close()
	cmd := exec.CommandContext(b.Context(), program, strings.Fields("policy "+command.args)...)
	cmd.Args[0], cmd.Dir = "kith", dir // see TestMain
	cmd.Env = append(os.Environ(), "KUBECONFIG="+os.DevNull)
	cmd.Stdout, cmd.Stderr = out, out
	// A child inherits the peak memory of this process, so reset that peak; see proc_pid_clear_refs(5).
	debug.FreeOSMemory()
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil {
		b.Fatal(err)
	}
	if err := cmd.Run(); err != nil && cmd.ProcessState.ExitCode() != exitDifferent {
		text, _ := os.ReadFile(out.Name())
		b.Fatalf("%s in %s: %v\n%s", command.args, dir, err, text[max(0, len(text)-500):])
	}
	written, err := out.Stat()
	if err != nil {
		b.Fatal(err)
	}
	c.outputBytes += written.Size()
	c.processorTime += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	c.peakBytes = max(c.peakBytes, int64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)<<10)
}

// TestSuggestAndConvertAllocateInProportionToTheInput counts bytes, because a scan of all policies or pods for each
// workload copies what it compares.
//
//kith:slow
func TestSuggestAndConvertAllocateInProportionToTheInput(t *testing.T) {
	const growth, maxGrowth = 8, 10
	shape := repositoryShape{name: "one-namespace", perNamespace: 1000}
	smallDir, largeDir := shape.write(t, 25), shape.write(t, 25*growth)
	allocated := func(dir, args string) float64 {
		t.Chdir(dir)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if code, _, stderr := runKith(t, strings.Fields("policy "+args)...); code != 0 {
			t.Fatalf("%s: got exit code %d, want 0\n%s", args, code, stderr)
		}
		runtime.ReadMemStats(&after)
		return float64(after.TotalAlloc - before.TotalAlloc)
	}
	for _, command := range benchCommands() {
		if !slices.Contains([]string{"suggest", "suggest-existing", "suggest-namespace-existing", "convert-calico"}, command.name) {
			continue
		}
		got := allocated(largeDir, command.args) / allocated(smallDir, command.args)
		if got > maxGrowth {
			t.Errorf("%s: %d times the input allocates %.1f times the bytes, want at most %d", command.name, growth, got, maxGrowth)
		}
	}
}
