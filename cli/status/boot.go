package status

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"text/tabwriter"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
)

// printBootCoverage writes one line for each group of nodes whose last boot had the same protection. It writes
// nothing until a boot was covered, because no node has saved rules at first.
func printBootCoverage(w io.Writer, nodes []cluster.NodeStatus) {
	texts := map[agentapi.BootCoverage]string{
		agentapi.BootCovered:      "covered",
		agentapi.BootGuardExpired: "covered, but the rules expired",
		agentapi.BootNotCovered:   "not covered",
	}
	names := map[agentapi.BootCoverage][]string{}
	for _, n := range nodes {
		if n.Report != nil && n.Report.Boot != "" {
			names[n.Report.Boot] = append(names[n.Report.Boot], n.Node)
		}
	}
	if len(names[agentapi.BootCovered])+len(names[agentapi.BootGuardExpired]) == 0 {
		return
	}
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	printRow(t, "LAST BOOT", "NODES")
	for _, coverage := range slices.Sorted(maps.Keys(names)) {
		printRow(t, cmp.Or(texts[coverage], "unknown"), output.Abbreviate(names[coverage]))
	}
	_ = t.Flush()
}
