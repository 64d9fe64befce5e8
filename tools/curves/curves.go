package main

import (
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// curve is one metric of a benchmark that runs once per problem size.
type curve struct {
	name       string // label in the legend and the table
	packageDir string
	buildTags  string
	benchmark  string
	unit       string // the benchmark's unit for the metric
}

// chart is an SVG file with curves that share a unit.
type chart struct {
	file, title, unit string
	curves            []curve
}

func charts() []chart {
	const compile, datapath, mesh = "policy/compile", "policy/internal/datapathtest", "overlay/wireguard"
	return []chart{
		{"performance-packet.svg", "Packet and connection cost", "µs", []curve{
			{"Packet, by policies per pod", datapath, "kernel", "Policies", "µs/packet"},
			{"Packet, by pods in the cluster", datapath, "kernel", "Pods", "µs/packet"},
			{"New connection, by policies per pod", datapath, "kernel", "Policies", "µs/connection"},
			{"New connection, by pods in the cluster", datapath, "kernel", "Pods", "µs/connection"},
		}},
		{"performance-start.svg", "Rule setup for a new pod", "µs", []curve{
			{"Pod rule setup, by policies per pod", datapath, "kernel", "Policies", "µs/start"},
			{"Pod rule setup, by pods in the cluster", datapath, "kernel", "Pods", "µs/start"},
		}},
		{"performance-change.svg", "Agent time per change", "ms", []curve{
			{"Policy update, by policies per namespace", compile, "", "PoliciesOfANamespace", "ms/change"},
			{"Policy update, by policies per pod", compile, "", "PoliciesOfAPod", "ms/change"},
			{"Pod label change, by identities", compile, "", "Identities", "ms/change"},
			{"Namespace label change, by namespaces sharing 10,000 pods", compile, "", "Namespaces", "ms/change"},
			{"Pod start, by pods per node", compile, "", "PodsOfANode", "ms/change"},
			{"Node join or removal, by nodes", compile, "", "Nodes", "ms/change"},
			{"WireGuard peer update, by peers", mesh, "kernel", "AddPeer", "apply-µs/op"},
		}},
		{"performance-memory.svg", "Policy compiler memory", "MB", []curve{
			{"Memory, by identities", compile, "", "Identities", "MB"},
			{"Memory, by nodes", compile, "", "Nodes", "MB"},
		}},
	}
}

// benchmarkResults maps "benchmark unit" to the measured value for each size.
type benchmarkResults map[string]map[int]float64

var benchmarkLine = regexp.MustCompile(`(?m)^Benchmark(\w+)/(\d+)(?:-\d+)?\s+\d+\s+(.*)$`)

// parseResults extracts the measurements from the output of go test -bench.
func parseResults(text string) benchmarkResults {
	found := benchmarkResults{}
	for _, m := range benchmarkLine.FindAllStringSubmatch(text, -1) {
		size, _ := strconv.Atoi(m[2])
		fields := strings.Fields(m[3])
		for i := 0; i+1 < len(fields); i += 2 {
			key := m[1] + " " + fields[i+1]
			if found[key] == nil {
				found[key] = map[int]float64{}
			}
			found[key][size], _ = strconv.ParseFloat(fields[i], 64)
		}
	}
	return found
}

// curveValues returns a curve's values by size, converted to the chart's unit.
func (ch chart) curveValues(found benchmarkResults, c curve) map[int]float64 {
	all := maps.Clone(found[c.benchmark+" "+c.unit])
	if ch.unit == "ms" && strings.Contains(c.unit, "µs") {
		for size := range all {
			all[size] /= 1000
		}
	}
	return all
}

// growthPerDecade returns the average factor by which the cost grows when the size grows tenfold, measured between the
// smallest and the largest size. A factor of 1 means constant cost, and 10 means linear growth.
func growthPerDecade(all map[int]float64) (float64, bool) {
	sizes := slices.Sorted(maps.Keys(all))
	if len(sizes) < 2 || all[sizes[0]] <= 0 {
		return 0, false
	}
	first, last := sizes[0], sizes[len(sizes)-1]
	decades := math.Log10(float64(last) / float64(first))
	return math.Pow(all[last]/all[first], 1/decades), true
}

// scalingTable returns a Markdown table of all curves, or "" if there are no results.
func scalingTable(found benchmarkResults) string {
	columns := map[int]bool{}
	for _, p := range charts() {
		for _, c := range p.curves {
			for size := range p.curveValues(found, c) {
				if decade := math.Log10(float64(size)); decade == math.Trunc(decade) {
					columns[size] = true // only powers of ten get a column; other sizes appear only in the charts
				}
			}
		}
	}
	if len(columns) == 0 {
		return ""
	}
	sizes := slices.Sorted(maps.Keys(columns))
	var b strings.Builder
	b.WriteString("| |")
	for _, size := range sizes {
		fmt.Fprintf(&b, " %s |", formatThousands(size))
	}
	b.WriteString(" × 10 |\n| --- |" + strings.Repeat(" ---: |", len(sizes)+1) + "\n")
	for _, p := range charts() {
		for _, c := range p.curves {
			all := p.curveValues(found, c)
			// Drop the sizes without a column, so that a reader can recompute the growth factor from the row.
			maps.DeleteFunc(all, func(size int, _ float64) bool { return !columns[size] })
			fmt.Fprintf(&b, "| %s, %s |", c.name, p.unit)
			for _, size := range sizes {
				text := ""
				if f, ok := all[size]; ok {
					text = " " + formatTwoSignificantDigits(f)
				}
				b.WriteString(text + " |")
			}
			if s, ok := growthPerDecade(all); ok {
				fmt.Fprintf(&b, " %.1f", s)
			}
			b.WriteString(" |\n")
		}
	}
	return b.String()
}

func formatThousands(n int) string {
	if n >= 1000 {
		return fmt.Sprintf("%d,%03d", n/1000, n%1000)
	}
	return strconv.Itoa(n)
}

func formatTwoSignificantDigits(f float64) string {
	return strconv.FormatFloat(f, 'f', max(0, 1-int(math.Floor(math.Log10(max(f, 0.001))))), 64)
}
