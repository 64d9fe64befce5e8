package scale

import (
	"fmt"
	"io"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// rowTitle is the title of a row of the results table.
type rowTitle string

const (
	rowLatency            rowTitle = "Policy edit, request sent → nftables commit: %s ms"
	rowAgentLatency       rowTitle = "Policy edit, API response → nftables commit: %s ms"
	rowEditCPU            rowTitle = "Policy edit: CPU ms"
	rowEditBytes          rowTitle = "Policy edit: API kB"
	rowRSS                rowTitle = "Running: RSS MiB"
	rowIdleCPU            rowTitle = "Idle: % of a core"
	rowAdd                rowTitle = "CNI ADD: %s ms"
	rowPeerDelay          rowTitle = "100 remote pods in a row, created → allowed: %s ms"
	rowPeerLists          rowTitle = "100 remote pods in a row: lists per pod, all real agents"
	rowPeerSchemaLists    rowTitle = "100 remote pods in a row: of these, in the FlowSchema kith"
	rowPeerListRate       rowTitle = "100 remote pods in a row: lists per second, all real agents"
	rowPeerBytes          rowTitle = "100 remote pods in a row: API kB per pod"
	rowPeerCPU            rowTitle = "100 remote pods in a row: CPU ms per pod"
	rowStartRSS           rowTitle = "Start: peak RSS MiB"
	rowStartTime          rowTitle = "Start: s until ready"
	rowStartCPU           rowTitle = "Start: CPU s"
	rowStartBytes         rowTitle = "Start: API MB"
	rowStartServerCPU     rowTitle = "Start: API server CPU s"
	rowStartEtcdCPU       rowTitle = "Start: etcd CPU s"
	rowStartEtcdBytes     rowTitle = "Start: MB read from etcd"
	rowLocalCPU           rowTitle = "Starting and stopping 20 local pods: CPU s"
	rowPodCPU             rowTitle = "Remote pod lifetime: CPU ms"
	rowPodBytes           rowTitle = "Remote pod lifetime: API kB"
	rowServerCPU          rowTitle = "Remote pod lifetime: API server CPU ms per agent"
	rowHeartbeatCPU       rowTitle = "Node status update: CPU ms"
	rowHeartbeatBytes     rowTitle = "Node status update: API kB"
	rowLabelCPU           rowTitle = "Unused Node label change: CPU ms"
	rowLabelBytes         rowTitle = "Unused Node label change: API kB"
	rowLabelWrites        rowTitle = "Unused Node label change: cache writes in 100 changes"
	rowNamespaceBytes     rowTitle = "Namespace label change: API kB"
	rowNamespaceServerCPU rowTitle = "Namespace label change: API server CPU ms per agent"
	rowPodSize            rowTitle = "Size of a Pod: kB"
	rowNodeSize           rowTitle = "Size of a Node: kB"
)

func (r rowTitle) withVariant(variant string) rowTitle {
	return rowTitle(fmt.Sprintf(string(r), variant))
}

func allRows() []rowTitle {
	all := []rowTitle{
		rowLatency.withVariant("p50"), rowLatency.withVariant("p99"), rowAgentLatency.withVariant("p50"), rowAgentLatency.withVariant("p99"), rowEditCPU, rowEditBytes, rowRSS, rowIdleCPU,
	}
	all = append(all, rowAdd.withVariant("p50"), rowAdd.withVariant("maximum"),
		rowPeerDelay.withVariant("p50"), rowPeerDelay.withVariant("p99"), rowPeerLists, rowPeerSchemaLists, rowPeerListRate, rowPeerBytes, rowPeerCPU,
		rowStartRSS, rowStartTime, rowStartCPU, rowStartBytes, rowStartServerCPU, rowStartEtcdCPU, rowStartEtcdBytes)
	all = append(append(all, whyRows()...), rowNodeWrites, rowConditionTime, rowGatewayHeap, rowGatewayRSS, rowGatewayStartRSS)
	return append(all, rowLocalCPU, rowPodCPU, rowPodBytes, rowServerCPU, rowHeartbeatCPU, rowHeartbeatBytes,
		rowLabelCPU, rowLabelBytes, rowLabelWrites, rowNamespaceBytes, rowNamespaceServerCPU, rowPodSize, rowNodeSize,
		rowHistoryWrites, rowHistoryReads, rowHistorySize, rowHistoryMemory)
}

// results holds the samples of each row for one cluster size.
type results map[rowTitle][]float64

func (r results) add(to rowTitle, sample float64) { r[to] = append(r[to], sample) }

// quantile uses the nearest-rank method, and returns 0 without samples.
func quantile(samples []float64, q float64) float64 {
	if len(samples) == 0 {
		return 0
	}
	rank := int(math.Ceil(q * float64(len(samples))))
	return slices.Sorted(slices.Values(samples))[max(rank, 1)-1]
}

// formatCell formats the median and range of samples.
func formatCell(samples []float64) string {
	if len(samples) == 0 {
		return "–"
	}
	median, low, high := formatNumber(quantile(samples, 0.5)), formatNumber(slices.Min(samples)), formatNumber(slices.Max(samples))
	if low == high {
		return median
	}
	return fmt.Sprintf("%s (%s–%s)", median, low, high)
}

func formatNumber(f float64) string {
	switch {
	case f >= 100 || f == math.Trunc(f):
		return fmt.Sprintf("%.0f", f)
	case f >= 1:
		return fmt.Sprintf("%.1f", f)
	}
	return fmt.Sprintf("%.2f", f)
}

func writeTable(w io.Writer, o Options, columns []results) error {
	var system unix.Utsname
	if err := unix.Uname(&system); err != nil {
		return err
	}
	var text strings.Builder
	fmt.Fprintf(&text, "Measured on %s: Linux %s, %d cores of %s, Kubernetes %s.\n",
		time.Now().Format(time.DateOnly), unix.ByteSliceToString(system.Release[:]), runtime.NumCPU(), cpuModel(), o.variant().Version())
	fmt.Fprintf(&text, "%g pods and %g policies per node, %d real agents. Values are the median and range of up to %d rounds, per agent.\n\n|",
		o.Pods, o.Policies, o.Agents, o.Rounds)
	for _, nodes := range o.Sizes {
		fmt.Fprintf(&text, " | %d nodes", nodes)
	}
	fmt.Fprintf(&text, " |\n| --- |%s\n", strings.Repeat(" ---: |", len(columns)))
	for _, r := range allRows() {
		if !slices.ContainsFunc(columns, func(c results) bool { return len(c[r]) > 0 }) {
			continue
		}
		fmt.Fprintf(&text, "| %s |", r)
		for _, c := range columns {
			fmt.Fprintf(&text, " %s |", formatCell(c[r]))
		}
		text.WriteString("\n")
	}
	_, err := io.WriteString(w, text.String())
	return err
}

func cpuModel() string {
	info, _ := os.ReadFile("/proc/cpuinfo") // ignore the error: the result falls back to "an unknown CPU"
	for line := range strings.Lines(string(info)) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return "an unknown CPU"
}
