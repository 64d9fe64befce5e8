package status

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// printEgressGateways writes one line for each EgressGateway and gateway in use, with the nodes that use it.
func printEgressGateways(w io.Writer, nodes []cluster.NodeStatus) {
	type line struct{ name, gateway, sources string }
	pods, users := map[line]int{}, map[line][]string{}
	for _, n := range responding(nodes) {
		for _, g := range n.Report.EgressGateways {
			l := line{g.Name, g.Node, strings.Trim(fmt.Sprint(g.Sources), "[]")}
			switch {
			case !g.Accepted:
				l = line{g.Name, "rejected", "-"}
			case len(g.Sources) == 0:
				l = line{g.Name, "unavailable", "-"}
			case !g.Available:
				l.gateway += " (degraded)"
			}
			pods[l], users[l] = pods[l]+g.Pods, append(users[l], n.Node)
		}
	}
	if len(users) == 0 {
		return
	}
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	printRow(t, "EGRESS GATEWAY", "GATEWAY", "SOURCE IP", "PODS", "FROM NODES")
	for _, l := range slices.SortedFunc(maps.Keys(users), func(a, b line) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.gateway, b.gateway), cmp.Compare(a.sources, b.sources))
	}) {
		printRow(t, l.name, l.gateway, l.sources, pods[l], output.Abbreviate(users[l]))
	}
	_ = t.Flush()
}

// missingEgressGateways returns a problem for each ready node that lacks an EgressGateway which another node reports.
// The CLI compares the reports, because an agent that has not received the object reports no problem.
func missingEgressGateways(nodes []cluster.NodeStatus) (all []observation) {
	names := map[string]bool{}
	for _, n := range responding(nodes) {
		for _, g := range n.Report.EgressGateways {
			names[g.Name] = true
		}
	}
	for _, n := range responding(nodes) {
		mayOmitSome := hasSummary(n) && n.Report.Summary.Truncated && len(n.Report.EgressGateways) > 0
		if !n.Ready() || mayOmitSome {
			continue
		}
		missing := maps.Clone(names)
		for _, g := range n.Report.EgressGateways {
			delete(missing, g.Name)
		}
		for name := range missing {
			all = append(all, observation{problems.WithDefaults(agentapi.Problem{
				Code: problems.CodeEgressGatewayNotEnforced, Object: "EgressGateway " + name, Detail: "the node has no rules for it",
			}), n.Node})
		}
	}
	return all
}

// unusedEgressGateways returns a problem for each accepted EgressGateway without a pod. It returns nil unless every
// node of the cluster has sent a complete report.
func unusedEgressGateways(nodes []cluster.NodeStatus) (all []observation) {
	unusedOn := map[string][]string{}
	for _, n := range nodes {
		if !n.Ready() || n.Report.Totals().Members > len(nodes) {
			return nil
		}
		for _, g := range n.Report.EgressGateways {
			if g.Accepted && g.Pods == 0 {
				unusedOn[g.Name] = append(unusedOn[g.Name], n.Node)
			}
		}
	}
	maps.DeleteFunc(unusedOn, func(_ string, observers []string) bool { return len(observers) < len(nodes) })
	for name, observers := range unusedOn {
		p := problems.WithDefaults(agentapi.Problem{Code: problems.CodeEgressGatewayUnused, Object: "EgressGateway " + name, Detail: "it selects no running pod"})
		for _, node := range observers {
			all = append(all, observation{p, node})
		}
	}
	return all
}
