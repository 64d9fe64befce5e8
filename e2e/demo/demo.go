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

// settleTimeout is how long a step waits for its policy changes to take effect on the nodes.
const settle = 20 * time.Second

// Demo runs the demo's steps against a cluster, and prints the results to Out.
type Demo struct {
	Cluster Cluster
	Out     io.Writer
	Paint   Paint
	targets []target
}

// Run runs all steps and returns the number of matrix cells that differ from the expected result.
func (d *Demo) Run(ctx context.Context) (wrong int, err error) {
	d.say("\nTwo namespaces: in shop the pods api, coffee and stock; in default the pods hello and curl,\nand the Service hello, whose port 80 is the pod's port my-http (8080).")
	if err := d.apply(ctx, "workloads"); err != nil {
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
	d.showPlaces()
	all := steps()
	for i, s := range all {
		n, err := d.step(ctx, fmt.Sprintf("%d/%d", i+1, len(all)), s)
		if err != nil {
			return wrong, fmt.Errorf("step %d, %s: %w", i+1, s.title, err)
		}
		wrong += n
	}
	return wrong, nil
}

func (d *Demo) say(format string, args ...any) { fmt.Fprintf(d.Out, format+"\n", args...) }

func (d *Demo) apply(ctx context.Context, name string) error {
	content, err := manifests.ReadFile("manifests/" + name + ".yaml")
	if err != nil {
		return err
	}
	return d.Cluster.Apply(ctx, string(content))
}

func (d *Demo) remove(ctx context.Context, p policy) error {
	_, err := d.Cluster.Kubectl(ctx, "-n", p.namespace, "delete", "networkpolicy", p.name)
	return err
}

// runStep applies a step's policy changes, waits until the matrix is as expected or settleTimeout expires, and prints
// the matrix. It returns the number of mismatches.
func (d *Demo) step(ctx context.Context, number string, s step) (wrong int, err error) {
	d.say("\n%s", d.Paint.Bold(fmt.Sprintf("Step %s: %s", number, s.title)))
	for _, p := range s.remove {
		d.say("  kubectl -n %s delete networkpolicy %s", p.namespace, p.name)
		if err := d.remove(ctx, p); err != nil {
			return 0, err
		}
	}
	for _, p := range s.add {
		d.say("  kubectl apply -f e2e/demo/manifests/%s.yaml", p.name)
		if err := d.apply(ctx, p.name); err != nil {
			return 0, err
		}
	}
	began := time.Now()
	for {
		got, err := d.measure(ctx)
		if err != nil {
			return 0, err
		}
		wrong := d.countWrong(s, got)
		if wrong == 0 || time.Since(began) > settle {
			d.show(s, got)
			return wrong, nil
		}
		time.Sleep(500 * time.Millisecond)
	}
}

func (d *Demo) show(s step, got matrix) {
	const column = 16
	header := fmt.Sprintf("\n    %-*s", column, `from \ to`)
	for _, to := range d.targets {
		header += fmt.Sprintf(" %-*s", column, to.name)
	}
	d.say("%s", strings.TrimRight(header, " "))
	for _, from := range d.targets {
		if from.pod == "" {
			continue
		}
		line := fmt.Sprintf("    %-*s", column, from.name)
		for _, to := range d.targets {
			cell, width := d.cell(s, got, from, to)
			line += " " + cell + strings.Repeat(" ", column-width)
		}
		d.say("%s", strings.TrimRight(line, " "))
	}
}

// formatCell returns the text of one matrix cell, and its display width without color codes.
func (d *Demo) cell(s step, got matrix, from, to target) (text string, width int) {
	if from.name == to.name {
		return "·", 1
	}
	mark := map[bool]string{true: "✓", false: "✗"}
	reached, want := got[edge{from.name, to.name}], s.opens(from.name, to.name)
	switch {
	case reached != want:
		text := mark[reached] + " want " + mark[want]
		return d.Paint.Wrong(text), len([]rune(text))
	case reached:
		return d.Paint.Open("✓"), 1
	}
	return d.Paint.Closed("✗"), 1
}

func (d *Demo) countWrong(s step, got matrix) int {
	wrong := 0
	for e, reached := range got {
		if e.from != e.to && reached != s.opens(e.from, e.to) {
			wrong++
		}
	}
	return wrong
}
