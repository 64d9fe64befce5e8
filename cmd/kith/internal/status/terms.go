package status

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/policy"
)

// printEnforcementWindows lists the policies that are enforced only during a time window. If nodes disagree about a
// policy, each line names the nodes that it applies to.
func printTerms(w io.Writer, nodes []cluster.NodeStatus, now time.Time) {
	lines, answers := map[string][]string{}, 0
	for _, n := range nodes {
		if n.Report == nil {
			continue
		}
		answers++
		at := clock(n.Report, now)
		for _, t := range n.Report.Audit.Terms {
			if says := (policy.Term{From: t.From, Until: t.Until}).Says(at); says != "" {
				line := t.Policy + ": " + says
				lines[line] = append(lines[line], n.Node)
			}
		}
	}
	if len(lines) > 0 {
		fmt.Fprintln(w)
	}
	for _, line := range slices.Sorted(maps.Keys(lines)) {
		if on := lines[line]; len(on) < answers {
			line += ", on " + strings.Join(on, ", ")
		}
		fmt.Fprintln(w, line)
	}
}
