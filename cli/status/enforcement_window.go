package status

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy"
)

// printEnforcementWindows lists the policies that are enforced only during a time window, with the state of that
// window. If the nodes report different states for a policy, each line also lists the nodes that report it.
func printEnforcementWindows(w io.Writer, nodes []cluster.NodeStatus) {
	nodes = responding(nodes)
	lines := map[string][]string{}
	for _, n := range nodes {
		at := n.Report.Audit.Clock
		for _, t := range n.Report.Audit.Windows {
			if description := (policy.EnforcementWindow{From: t.From, Until: t.Until}).Describe(at); description != "" {
				line := t.Policy + ": " + description
				lines[line] = append(lines[line], n.Node)
			}
		}
	}
	if len(lines) > 0 {
		fmt.Fprintln(w)
	}
	for _, line := range slices.Sorted(maps.Keys(lines)) {
		if on := lines[line]; len(on) < len(nodes) {
			line += ", on " + strings.Join(on, ", ")
		}
		printLine(w, "%s", line)
	}
}
