// Package demo demonstrates NetworkPolicies. Each step adds or removes policies, measures the connectivity matrix
// between the demo's pods, and compares it with the expected matrix.
//
// It needs a cluster that runs Kith and has no policies. It prints human-readable text and returns the number of
// mismatches. The expected connectivity is listed explicitly in steps.go, not computed from the policies. Starting the
// cluster and checking encryption are left to cmd/demo.
package demo

import (
	"context"
	"embed"
	"fmt"
	"io"
	"strings"
	"time"
)

//go:embed manifests
var manifests embed.FS

// Cluster runs kubectl against the demo's cluster.
type Cluster interface {
	Kubectl(ctx context.Context, args ...string) (string, error)
	Apply(ctx context.Context, manifests string) error
}

// settleTimeout is how long a step waits for its policy changes to take effect on the nodes. It allows for a busy
// machine, on which an allowed request can miss its timeout several times.
const settleTimeout = time.Minute

// Demo runs the demo's steps against a cluster, and prints the results to Out.
type Demo struct {
	Cluster Cluster
	Out     io.Writer
	Colors  Colors
	targets []target
}

// Run runs the steps until one has an unexpected result, and returns the number of wrong cells in its matrix.
func (d *Demo) Run(ctx context.Context) (mismatches int, err error) {
	d.printLine("\nTwo namespaces: in shop the pods api, coffee and stock; in default the pods hello and curl,\nand the Service hello, whose port 80 is the pod's port my-http (8080).")
	if err := d.applyManifest(ctx, "workloads"); err != nil {
		return 0, err
	}
	for _, ns := range []string{"shop", "default"} {
		if _, err := d.Cluster.Kubectl(ctx, "-n", ns, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s"); err != nil {
			return 0, err
		}
	}
	if d.targets, err = d.findTargets(ctx); err != nil {
		return 0, err
	}
	d.printTargets()
	all := steps()
	for i, s := range all {
		mismatches, err := d.runStep(ctx, fmt.Sprintf("%d/%d", i+1, len(all)), s)
		if err != nil {
			return 0, fmt.Errorf("step %d, %s: %w", i+1, s.title, err)
		}
		if mismatches > 0 {
			return mismatches, nil
		}
	}
	return 0, nil
}

func (d *Demo) printLine(format string, args ...any) { fmt.Fprintf(d.Out, format+"\n", args...) }

func (d *Demo) applyManifest(ctx context.Context, name string) error {
	content, err := manifests.ReadFile("manifests/" + name + ".yaml")
	if err != nil {
		return err
	}
	return d.Cluster.Apply(ctx, string(content))
}

func (d *Demo) deletePolicy(ctx context.Context, p policyRef) error {
	_, err := d.Cluster.Kubectl(ctx, "-n", p.namespace, "delete", "networkpolicy", p.name)
	return err
}

// runStep applies a step's policy changes, waits until the matrix is as expected or settleTimeout expires, and prints
// the matrix. It returns the number of mismatches.
func (d *Demo) runStep(ctx context.Context, number string, s step) (mismatches int, err error) {
	d.printLine("\n%s", d.Colors.bold(fmt.Sprintf("Step %s: %s", number, s.title)))
	for _, p := range s.remove {
		d.printLine("  kubectl -n %s delete networkpolicy %s", p.namespace, p.name)
		if err := d.deletePolicy(ctx, p); err != nil {
			return 0, err
		}
	}
	for _, p := range s.add {
		d.printLine("  kubectl apply -f e2e/demo/manifests/%s.yaml", p.name)
		if err := d.applyManifest(ctx, p.name); err != nil {
			return 0, err
		}
	}
	start := time.Now()
	for {
		got, err := d.measureConnectivity(ctx)
		if err != nil {
			return 0, err
		}
		mismatches := d.countMismatches(s, got)
		if mismatches == 0 || time.Since(start) > settleTimeout {
			d.printMatrix(s, got)
			return mismatches, nil
		}
		time.Sleep(500 * time.Millisecond)
	}
}

func (d *Demo) printMatrix(s step, got connectivityMatrix) {
	const column = 16
	header := fmt.Sprintf("\n    %-*s", column, `from \ to`)
	for _, to := range d.targets {
		header += fmt.Sprintf(" %-*s", column, to.name)
	}
	d.printLine("%s", strings.TrimRight(header, " "))
	for _, from := range d.targets {
		if from.pod == "" {
			continue
		}
		line := fmt.Sprintf("    %-*s", column, from.name)
		for _, to := range d.targets {
			cell, width := d.formatCell(s, got, from, to)
			line += " " + cell + strings.Repeat(" ", column-width)
		}
		d.printLine("%s", strings.TrimRight(line, " "))
	}
}

// formatCell returns the text of one matrix cell, and its display width without color codes.
func (d *Demo) formatCell(s step, got connectivityMatrix, from, to target) (text string, width int) {
	if from.name == to.name {
		return "·", 1
	}
	mark := map[bool]string{true: "✓", false: "✗"}
	reached, want := got[targetPair{from.name, to.name}], s.expectsAllowed(from.name, to.name)
	switch {
	case reached != want:
		text := mark[reached] + " want " + mark[want]
		return d.Colors.unexpected(text), len([]rune(text))
	case reached:
		return d.Colors.allowed("✓"), 1
	}
	return d.Colors.denied("✗"), 1
}

func (d *Demo) countMismatches(s step, got connectivityMatrix) int {
	mismatches := 0
	for e, reached := range got {
		if e.from != e.to && reached != s.expectsAllowed(e.from, e.to) {
			mismatches++
		}
	}
	return mismatches
}
