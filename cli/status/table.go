package status

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"text/tabwriter"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/agentapi"
)

// maxPeerLines limits the length of the peer table, which grows with the square of the number of nodes.
const maxPeerLines = 100

// Print writes the cluster's status in human-readable form.
func Print(w io.Writer, all Cluster, now time.Time) {
	printNodes(w, all.Nodes, now)
	printPublished(w, all.Nodes)
	printPeers(w, all.Nodes, now)
	printEncryption(w, all.Nodes)
	printEgressGateways(w, all.Nodes)
	printNodeFirewalls(w, all.Nodes)
	printBootCoverage(w, all.Nodes)
	printEnforcementWindows(w, all.Nodes)
	PrintProblems(w, all.Problems)
}

func printNodes(w io.Writer, nodes []cluster.NodeStatus, now time.Time) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	printRow(t, "NODE", "READY", "DEVICE", "MTU", "KEYS", "MEMBERS", "PEERS", "IDENTITIES", "POLICIES", "SUBJECTS", "PODS", "LAST APPLY", "VERSION")
	for _, n := range nodes {
		r := n.Report
		if r == nil {
			printRow(t, n.Node, "?", "-", "-", "-", "-", "-", "-", "-", "-", "-", "-", "-")
			continue
		}
		// WireGuard performs no handshakes on an idle tunnel, so the PEERS column counts every tunnel that has ever had
		// one.
		s := r.Totals()
		members, peers := fmt.Sprintf("%d/%d", s.MembersAlive, s.Members), fmt.Sprintf("%d/%d", s.Handshakes, s.Tunnels)
		printRow(t, n.Node, formatReady(n), formatDevice(r.Device), r.Device.MTU, formatKeyGeneration(r.Keys), members, peers,
			r.Identities, formatPolicyCount(r), r.Subjects, r.Attachments, formatLastApply(r, now), r.Version)
	}
	_ = t.Flush()
}

// printPublished names the nodes whose reports did not come through exec.
func printPublished(w io.Writer, nodes []cluster.NodeStatus) {
	var names []string
	firstError := ""
	for _, n := range nodes {
		if n.Published {
			names, firstError = append(names, n.Node), cmp.Or(firstError, n.ExecError)
		}
	}
	if len(names) > 0 {
		fmt.Fprintln(w)
		printLine(w, "Exec did not reach %s. Showing the summaries that were just published there instead.", output.Abbreviate(names))
		printLine(w, "  %s", firstError)
	}
}

// formatPolicyCount formats the number of policies, followed by how many of them are in audit mode, if any.
func formatPolicyCount(r *agentapi.Report) string {
	if r.Audit.Policies == 0 {
		return strconv.Itoa(r.Policies)
	}
	return fmt.Sprintf("%d (%d audited)", r.Policies, r.Audit.Policies)
}

func printPeers(w io.Writer, nodes []cluster.NodeStatus, now time.Time) {
	sum := sumTotals(nodes)
	switch {
	case slices.ContainsFunc(nodes, hasSummary):
		fmt.Fprintf(w, "\n%d tunnels; %d unhealthy and %d degraded paths. To list paths, use --matrix, optionally with --node NODE.\n", sum.Tunnels, sum.Unhealthy, sum.Degraded)
		return
	case sum.Tunnels == 0:
		return
	case sum.Tunnels > maxPeerLines:
		fmt.Fprintf(w, "\n%d tunnels are not listed: use -o json, or --local on a node.\n", sum.Tunnels)
		return
	}
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	printRow(t, "FROM", "TO", "ENDPOINT", "LANE", "PRESHARED KEY", "LAST HANDSHAKE", "RECEIVED", "SENT")
	for _, n := range responding(nodes) {
		for _, p := range n.Report.Peers {
			printRow(t, n.Node, p.Node, formatEndpoint(p), p.Lane, cmp.Or(p.PresharedKey, "unknown"), formatAge(p.LastHandshake, now), formatBytes(p.RxBytes), formatBytes(p.TxBytes))
		}
	}
	_ = t.Flush()
}

// responding returns the nodes that have a report.
func responding(nodes []cluster.NodeStatus) []cluster.NodeStatus {
	return slices.DeleteFunc(slices.Clone(nodes), func(n cluster.NodeStatus) bool { return n.Report == nil })
}

func hasSummary(n cluster.NodeStatus) bool { return n.Report != nil && n.Report.Summary != nil }

// sumTotals adds up the nodes' counts of tunnels and paths.
func sumTotals(nodes []cluster.NodeStatus) agentapi.Summary {
	sum := agentapi.Summary{RelayedPeers: map[string]int{}}
	for _, n := range responding(nodes) {
		s := n.Report.Totals()
		sum.Tunnels += s.Tunnels
		sum.NodeTrafficEncrypted += s.NodeTrafficEncrypted
		sum.PodsToNodesEncrypted += s.PodsToNodesEncrypted
		sum.Unhealthy += s.Unhealthy
		sum.Degraded += s.Degraded
		for hub, count := range s.RelayedPeers {
			sum.RelayedPeers[hub] += count
		}
	}
	return sum
}

func formatReady(n cluster.NodeStatus) string {
	if n.Ready() {
		return "yes"
	}
	return "no"
}

func formatDevice(d agentapi.Device) string {
	if d.Kind == "" {
		return "none"
	}
	return fmt.Sprintf("%s (%s)", d.Name, d.Kind)
}

// formatKeyGeneration formats a node's WireGuard key generation, which increases with each key rotation. While a
// rotation is in progress, it also shows the settled generation: the newest one that the node uses with all live peers.
// A requested rotation that has not started takes precedence. A node requests one when it skips generations.
func formatKeyGeneration(k agentapi.Keys) string {
	switch {
	case k.Generation == 0:
		return "none"
	case k.Requested > k.Generation:
		return fmt.Sprintf("%d, requested %d", k.Generation, k.Requested)
	case k.Settled < k.Generation:
		return fmt.Sprintf("%d, settled %d", k.Generation, k.Settled)
	}
	return fmt.Sprint(k.Generation)
}

func formatEndpoint(p agentapi.Peer) string {
	if !p.Endpoint.IsValid() {
		return "unknown"
	}
	if p.Via != "" {
		return formatPath(p.Via)
	}
	return p.Endpoint.String()
}

func formatLastApply(r *agentapi.Report, now time.Time) string {
	a := r.Apply
	switch {
	case a.Error != "":
		return "failed"
	case a.At.IsZero() && r.Ready: // the agent found the right rules in the kernel
		return "before restart"
	case a.At.IsZero():
		return "not yet"
	}
	return fmt.Sprintf("%s, took %s", formatAge(a.At, now), a.Duration.Round(10*time.Microsecond))
}

func formatAge(t, now time.Time) string {
	d := now.Sub(t)
	switch {
	case t.IsZero():
		return "never"
	case d < time.Second:
		return "now"
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds ago", int(d.Seconds()))
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm ago", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh ago", int(d.Hours()))
	}
	return fmt.Sprintf("%dd ago", int(d.Hours())/24)
}

func formatBytes(bytes int64) string {
	const unit = 1024
	if bytes < unit {
		return fmt.Sprintf("%d B", bytes)
	}
	value, units := float64(bytes)/unit, "KMGTPE"
	for value >= unit && len(units) > 1 {
		value, units = value/unit, units[1:]
	}
	return fmt.Sprintf("%.1f %ciB", value, units[0])
}
