package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// policyScenarios are the pod-to-pod setups for which the datapath benchmark (BenchmarkSameNode) reports Kith's
// overhead relative to a node without Kith.
var policyScenarios = [...]struct{ name, label string }{
	{"free", "Without policies"},
	{"isolated", "With policies"},
	{"recorded", "With policies and flow records"},
	{"evaluated", "With policies, fast path off"},
}

// trafficTypes are the workloads that BenchmarkSameNode runs in each scenario.
var trafficTypes = [...]struct{ name, label string }{
	{"echo", "UDP round trip"}, {"stream", "TCP stream"}, {"connect", "New connection"},
}

var ratioPattern = regexp.MustCompile(`([\d.]+) (\w+-\w+)-ratio`)

// overheadTable returns a Markdown table of BenchmarkSameNode's results.
func overheadTable(text string) string {
	found := map[string][]float64{}
	for _, m := range ratioPattern.FindAllStringSubmatch(text, -1) {
		f, _ := strconv.ParseFloat(m[1], 64)
		found[m[2]] = append(found[m[2]], f)
	}
	if len(found) == 0 {
		return ""
	}
	var b strings.Builder
	head, line := "| Pods |", "| --- |"
	for _, c := range trafficTypes {
		head, line = head+" "+c.label+" |", line+" ---: |"
	}
	for _, r := range policyScenarios {
		fmt.Fprintf(&b, "| %s |", r.label)
		for _, c := range trafficTypes {
			fmt.Fprintf(&b, " %s |", medianAndRange(found[r.name+"-"+c.name]))
		}
		b.WriteString("\n")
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

// measureOverhead runs BenchmarkSameNode.
func measureOverhead(ctx context.Context, root string, out io.Writer) error {
	cmd := exec.CommandContext(ctx, "go", "test", "-tags", "kernel", "-run", "^$", "-bench", "^BenchmarkSameNode$", "-count", "15", "-benchtime", "100x",
		"-timeout", "30m", "./policy/internal/datapathtest")
	cmd.Dir = root
	cmd.Stdout = io.MultiWriter(out, os.Stdout)
	cmd.Stderr = os.Stderr
	return cmd.Run()
}
