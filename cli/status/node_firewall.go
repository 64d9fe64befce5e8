package status

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// printNodeFirewalls writes one line for each group of nodes with the same firewall, if any node has one.
func printNodeFirewalls(w io.Writer, nodes []cluster.NodeStatus) {
	if !slices.ContainsFunc(nodes, func(n cluster.NodeStatus) bool { return n.FirewallVersion() != "" }) {
		return
	}
	var lines [][2]string
	var openAtBoot, bypasses []string
	nodesByLine := map[[2]string][]string{}
	for _, n := range nodes {
		line := [2]string{"unknown", "unknown"}
		if n.Ready() && n.Report.NodeFirewall == nil {
			line = [2]string{"none", "all ports are open"}
		} else if n.FirewallVersion() != "" && n.Report.NodeFirewall.Version != "" {
			line = describeNodeFirewall(n.Report.NodeFirewall)
		}
		if enforcesFirewall(n) && n.Report.Boot == "" {
			openAtBoot = append(openAtBoot, n.Node)
		} else if n.Ready() && !enforcesFirewall(n) && sumTotals([]cluster.NodeStatus{n}).NodeTrafficEncrypted > 0 {
			bypasses = append(bypasses, n.Node)
		}
		if nodesByLine[line] == nil {
			lines = append(lines, line)
		}
		nodesByLine[line] = append(nodesByLine[line], n.Node)
	}
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	printRow(t, "NODE FIREWALL", "MANAGEMENT PORTS", "NODES")
	for _, line := range lines {
		printRow(t, line[0], line[1], output.Abbreviate(nodesByLine[line]))
	}
	_ = t.Flush()
	if len(bypasses) > 0 && slices.ContainsFunc(nodes, enforcesFirewall) {
		fmt.Fprintf(w, "A neighbor can reach the other nodes' ports by routing through these nodes without a firewall: %s\n", output.Abbreviate(bypasses))
	}
	if len(openAtBoot) > 0 {
		fmt.Fprintf(w, "After a reboot, these nodes are open until their agent runs (see bootProtection): %s\n", output.Abbreviate(openAtBoot))
	}
}

func enforcesFirewall(n cluster.NodeStatus) bool {
	return n.FirewallVersion() != "" && len(n.Report.NodeFirewall.EnforcedNames) > 0
}

func describeNodeFirewall(f *agentapi.NodeFirewall) [2]string {
	names := slices.Clone(f.EnforcedNames)
	for _, name := range f.AuditedNames {
		names = append(names, name+" (audit)")
	}
	var ports []string
	add := func(state string, numbers []uint16) {
		if len(numbers) > 0 {
			ports = append(ports, state+": "+strings.Trim(fmt.Sprint(numbers), "[]"))
		}
	}
	add("restricted", slices.DeleteFunc(slices.Clone(f.ManagementPorts), func(port uint16) bool { return slices.Contains(f.PublicManagementPorts, port) }))
	add("open to all", f.PublicManagementPorts)
	if len(f.EnforcedNames) == 0 {
		ports = []string{"all ports are open"}
	}
	return [2]string{cmp.Or(output.Abbreviate(names), "none"), strings.Join(ports, "; ")}
}

// CheckNodeFirewalls adds an error for the ready nodes whose rules match neither before nor after, which are the
// NodeFirewalls as listed before and after the agents were queried. An agent whose watch is stuck
// cannot report the mismatch itself.
func (c *Cluster) CheckNodeFirewalls(before, after []nodefirewall.NodeFirewall) {
	var nodes []string
	for _, n := range c.Nodes {
		has := func(all []nodefirewall.NodeFirewall) bool {
			return n.FirewallVersion() == nodefirewall.Version(nodefirewall.Select(all, n.Object.Labels))
		}
		if n.Ready() && n.Object != nil && !has(before) && !has(after) {
			nodes = append(nodes, n.Node)
		}
	}
	if len(nodes) > 0 {
		c.addProblem(agentapi.Problem{Code: agentapi.CodeNodeFirewallNotEnforced, Detail: "the node's rules are not those of the current NodeFirewalls"}, nodes)
	}
}
