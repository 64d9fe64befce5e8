package meshscale

import (
	"cmp"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/scale"
)

// column holds the results of one mesh size. All sizes record the same rows in the same order, up to a failure.
type column struct {
	Nodes     int
	Commit    string // empty for the checkout
	WireGuard string // the implementation that the agents report
	Rows      []row
}

type row struct {
	Title string
	Value float64
}

func (c *column) add(title string, value float64) { c.Rows = append(c.Rows, row{title, value}) }

func (o Options) writeTable(w io.Writer, columns []column) error {
	var system unix.Utsname
	if err := unix.Uname(&system); err != nil {
		return err
	}
	longest := slices.MaxFunc(columns, func(a, b column) int { return cmp.Compare(len(a.Rows), len(b.Rows)) })
	var text strings.Builder
	fmt.Fprintf(&text, "Measured on %s: Linux %s, %d cores of %s, Kubernetes %s, %s WireGuard.\n", time.Now().Format(time.DateOnly),
		unix.ByteSliceToString(system.Release[:]), runtime.NumCPU(), scale.CPUModel(), artifacts.KubernetesVersion, longest.WireGuard)
	if o.Simulate {
		text.WriteString("One agent is measured, and one joins. All other nodes are simulated on the same cores.\n\n|")
	} else {
		text.WriteString("All nodes share these cores, with GOMAXPROCS=1. CPU time and traffic are the mean per node.\n\n|")
	}
	for _, c := range columns {
		fmt.Fprintf(&text, " | %d nodes", c.Nodes)
		if c.Commit != "" {
			text.WriteString(", " + c.Commit)
		}
	}
	fmt.Fprintf(&text, " |\n| --- |%s\n", strings.Repeat(" ---: |", len(columns)))
	for i, r := range longest.Rows {
		fmt.Fprintf(&text, "| %s |", r.Title)
		for _, c := range columns {
			cell := "–"
			if i < len(c.Rows) {
				cell = scale.FormatNumber(c.Rows[i].Value)
			}
			fmt.Fprintf(&text, " %s |", cell)
		}
		text.WriteString("\n")
	}
	_, err := io.WriteString(w, text.String())
	return err
}
