package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// policyScenarios are the pod-to-pod setups for which the datapath benchmark (BenchmarkWay) reports Kith's overhead
// relative to a node without Kith.
var policyScenarios = [...]struct{ name, label string }{
	{"free", "Without policies"},
	{"isolated", "With policies"},
	{"recorded", "With policies and flow records"},
	{"evaluated", "With policies, fast path off"},
}

// trafficTypes are the workloads that BenchmarkWay runs in each scenario.
var trafficTypes = [...]struct{ name, label string }{
	{"echo", "UDP round trip"}, {"stream", "TCP stream"}, {"connect", "New connection"},
}

// guestSection is the title of the output section that comes from the QEMU guest.
const guestSection = "guest"

var ratioPattern = regexp.MustCompile(`([\d.]+) (\w+-\w+)-ratio`)

// overheadTable returns a Markdown table of BenchmarkWay's results for each machine that ran it.
func overheadTable(text string) string {
	var b strings.Builder
	for section := range strings.SplitSeq(text, "=== ") {
		machine := "Host"
		if strings.HasPrefix(section, guestSection) {
			machine = "Debian kernel in QEMU"
		}
		found := map[string][]float64{}
		for _, m := range ratioPattern.FindAllStringSubmatch(section, -1) {
			f, _ := strconv.ParseFloat(m[1], 64)
			found[m[2]] = append(found[m[2]], f)
		}
		for _, r := range policyScenarios {
			if len(found[r.name+"-echo"]) == 0 {
				continue
			}
			fmt.Fprintf(&b, "| %s | %s |", machine, r.label)
			for _, c := range trafficTypes {
				fmt.Fprintf(&b, " %s |", medianAndRange(found[r.name+"-"+c.name]))
			}
			b.WriteString("\n")
		}
	}
	if b.Len() == 0 {
		return ""
	}
	head, line := "| Machine | Pods |", "| --- | --- |"
	for _, c := range trafficTypes {
		head, line = head+" "+c.label+" |", line+" ---: |"
	}
	return head + "\n" + line + "\n" + b.String()
}

func medianAndRange(runs []float64) string {
	slices.Sort(runs)
	switch len(runs) {
	case 0:
		return "–"
	case 1:
		return fmt.Sprintf("%.2f", runs[0])
	}
	return fmt.Sprintf("%.2f (%.2f–%.2f)", runs[len(runs)/2], runs[0], runs[len(runs)-1])
}

// measureOverhead runs BenchmarkWay on this machine's kernel, and then on Debian's kernel in QEMU.
func measureOverhead(ctx context.Context, root string, out io.Writer) error {
	dir, err := os.MkdirTemp("", "kith-curves-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	program := filepath.Join(dir, "way")
	run := func(args ...string) error {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Dir = root
		cmd.Stdout = io.MultiWriter(out, os.Stdout)
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %w", strings.Join(args, " "), err)
		}
		return nil
	}
	bench := func(runs, times string) []string {
		return []string{"-test.run=^$", "-test.bench=^BenchmarkWay$", "-test.count=" + runs, "-test.benchtime=" + times}
	}
	fmt.Fprintf(out, "=== here\n")
	if err := run("go", "test", "-c", "-tags", "kernel", "-o", program, "./policy/internal/datapathtest"); err != nil {
		return err
	}
	if err := run(append([]string{program}, bench("15", "100x")...)...); err != nil {
		return err
	}
	fmt.Fprintf(out, "=== %s\n", guestSection)
	// Build a static amd64 binary, because the guest has no shared libraries.
	if err := run("env", "CGO_ENABLED=0", "GOARCH=amd64", "go", "test", "-c", "-tags", "kernel", "-o", program, "./policy/internal/datapathtest"); err != nil {
		return err
	}
	return run(append([]string{"go", "-C", "e2e", "run", "./cmd/guest", "-timeout", "30m", program}, bench("3", "15x")...)...)
}
