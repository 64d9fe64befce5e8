package peers

import (
	"fmt"
	"io"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// rowTitle is the title of a table row, which names a measurement.
type rowTitle string

const (
	rowStream             rowTitle = "TCP stream, isolated pods: CPU s/GB"
	rowEcho               rowTitle = "UDP echo, isolated pods: CPU µs"
	rowConnect            rowTitle = "connect, isolated pods: p50 µs"
	rowConnectUnisolated  rowTitle = "connect, pods without policies: p50 µs"
	rowConnectionRate     rowTitle = "new connections/s, isolated pods"
	rowDenyLatency        rowTitle = "policy applied → new connections denied: p50 ms"
	rowTerminateLatency   rowTitle = "policy applied → open connection cut: p50 ms"
	rowAllowLatencyP50    rowTitle = "policy deleted → opens: p50 ms"
	rowAllowLatencyP99    rowTitle = "policy deleted → opens: p99 ms"
	rowFirstPacketLatency rowTitle = "new pod has its address → first allowed packet: p50 ms"
	rowLeakedPackets      rowTitle = "denied packets that a new pod receives, one sent each ms: most"
	rowChurn              rowTitle = "agent, 20 pods up and down: CPU s"
	rowIdle               rowTitle = "agent, idle: % of a core"
)

func allRows() []rowTitle {
	return []rowTitle{rowStream, rowEcho, rowConnect, rowConnectUnisolated, rowConnectionRate, rowDenyLatency, rowTerminateLatency, rowAllowLatencyP50, rowAllowLatencyP99,
		rowFirstPacketLatency, rowLeakedPackets, rowChurn, rowIdle}
}

// rowValues holds one contender's results from one run.
type rowValues map[rowTitle]float64

// Table holds the results of all runs.
type Table struct {
	contenders     []*contender
	runs           []map[*contender]rowValues
	notes          []string
	startTime      time.Time
	initialLoadAvg string // host load average before the first run
}

func newTable(contenders []*contender, runs int) *Table {
	return &Table{contenders: contenders, startTime: time.Now(), initialLoadAvg: loadAverage(), runs: make([]map[*contender]rowValues, 0, runs)}
}

func loadAverage() string {
	text, _ := os.ReadFile("/proc/loadavg")
	return strings.Fields(string(text) + " ?")[0]
}

// describeHost returns a sentence about this machine, for measurements that began at start and have just ended.
func describeHost(start time.Time, initialLoadAvg string) string {
	var name unix.Utsname
	_ = unix.Uname(&name) // fails only for a bad pointer
	return fmt.Sprintf("%s, Linux %s, %d cores, load %s before and %s after.",
		start.Format("2006-01-02 15:04"), unix.ByteSliceToString(name.Release[:]), runtime.NumCPU(), initialLoadAvg, loadAverage())
}

func (t *Table) add(run int, c *contender, v rowValues) {
	if run == len(t.runs) {
		t.runs = append(t.runs, map[*contender]rowValues{})
	}
	t.runs[run][c] = v
}

// addFailureNote adds a footnote about a measurement that failed.
func (t *Table) addFailureNote(run int, c *contender, err error) {
	t.notes = append(t.notes, fmt.Sprintf("%s, run %d: %s", c.name, run+1, strings.ReplaceAll(err.Error(), "\n", "; ")))
}

// formatCell formats the median and range of numbers. It sorts numbers in place.
func formatCell(numbers []float64) string {
	if len(numbers) == 0 {
		return "–"
	}
	slices.Sort(numbers)
	median, low, high := formatNumber(numbers[len(numbers)/2]), formatNumber(numbers[0]), formatNumber(numbers[len(numbers)-1])
	if low == high {
		return median
	}
	return fmt.Sprintf("%s (%s–%s)", median, low, high)
}

// formatNumber formats f with about three significant digits, without rounding its integer part. Infinity represents a
// connection that was never terminated.
func formatNumber(f float64) string {
	switch a := math.Abs(f); {
	case math.IsInf(f, 0):
		return "stays open"
	case a >= 100 || a == math.Trunc(a):
		return fmt.Sprintf("%.0f", f)
	case a >= 10:
		return fmt.Sprintf("%.1f", f)
	}
	return fmt.Sprintf("%.2f", f)
}

func (t *Table) collectAcrossRuns(of func(map[*contender]rowValues) (float64, bool)) (all []float64) {
	for _, run := range t.runs {
		if f, ok := of(run); ok {
			all = append(all, f)
		}
	}
	return all
}

// Write prints the table as Markdown. The last column shows Kith's result divided by the no-agent baseline of the same
// run.
func (t *Table) Write(w io.Writer) error {
	lines := [][]string{{""}}
	for _, c := range t.contenders {
		lines[0] = append(lines[0], c.name)
	}
	lines[0] = append(lines[0], "Kith ÷ no agent")
	for _, r := range allRows() {
		line := []string{string(r)}
		for _, c := range t.contenders {
			line = append(line, formatCell(t.collectAcrossRuns(func(run map[*contender]rowValues) (float64, bool) { f, ok := run[c][r]; return f, ok })))
		}
		lines = append(lines, append(line, formatCell(t.collectAcrossRuns(func(run map[*contender]rowValues) (float64, bool) {
			kith, measured := run[t.contenders[1]][r]
			none, also := run[t.contenders[0]][r]
			return kith / none, measured && also
		}))))
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s Median (range) of %d runs that took turns, %d policies.\n\n", describeHost(t.startTime, t.initialLoadAvg), len(t.runs), policyCount)
	writeAligned(&b, lines)
	for _, c := range t.contenders {
		if c.skipReason != nil {
			fmt.Fprintf(&b, "\n%s does not run: %v\n", c.name, c.skipReason)
		} else if c.setupNote != "" {
			fmt.Fprintf(&b, "\n%s: %s.\n", c.name, c.setupNote)
		}
	}
	for _, n := range t.notes {
		fmt.Fprintf(&b, "\nNot measured: %s\n", n)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// writeAligned writes lines as a Markdown table, padded so that the columns also line up in a terminal.
func writeAligned(b *strings.Builder, lines [][]string) {
	widths := make([]int, len(lines[0]))
	for _, line := range lines {
		for i, text := range line {
			widths[i] = max(widths[i], utf8.RuneCountInString(text), 3)
		}
	}
	for n, line := range lines {
		for i, text := range line {
			fmt.Fprintf(b, "| %s%s ", text, strings.Repeat(" ", widths[i]-utf8.RuneCountInString(text)))
		}
		b.WriteString("|\n")
		if n == 0 {
			for _, width := range widths {
				fmt.Fprintf(b, "| %s ", strings.Repeat("-", width))
			}
			b.WriteString("|\n")
		}
	}
}
