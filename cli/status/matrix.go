package status

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
)

// nodePair describes the connectivity from one node to another. `kith status --matrix -o json` prints a list of them.
type nodePair struct {
	From   string               `json:"from"`
	To     string               `json:"to"`
	Gossip agentapi.MemberState `json:"gossip"`
	// LastHandshake is the time of the latest WireGuard handshake, or zero if there has been none.
	LastHandshake time.Time `json:"lastHandshake"`
	// Probes holds the results of probing through the tunnel. It is nil if the tunnel is not probed.
	Probes *agentapi.TunnelPath `json:"probes,omitempty"`
	// Via is the name of the node (hub) that relays the tunnel. It is empty if the path is direct.
	Via string `json:"via,omitempty"`
}

// Pairs returns the connectivity from each responding node to every other node that it reports on, sorted by node
// names.
func Pairs(nodes []cluster.NodeStatus) []nodePair {
	out := []nodePair{}
	for _, n := range responding(nodes) {
		out = append(out, pairsFrom(*n.Report)...)
	}
	slices.SortFunc(out, func(a, b nodePair) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) })
	return out
}

func pairsFrom(r agentapi.Report) []nodePair {
	to := map[string]*nodePair{}
	pairTo := func(node string) *nodePair {
		if to[node] == nil {
			to[node] = &nodePair{From: r.Node, To: node, Gossip: agentapi.Unknown}
		}
		return to[node]
	}
	for _, m := range r.Members {
		pairTo(m.Node).Gossip = m.State
	}
	for _, p := range r.Peers {
		pairTo(p.Node).Via = p.Via
		if latest := &pairTo(p.Node).LastHandshake; latest.Before(p.LastHandshake) {
			*latest = p.LastHandshake
		}
	}
	for _, p := range r.TunnelPaths {
		pairTo(p.Node).Probes = &p
	}
	delete(to, r.Node)
	var out []nodePair
	for _, p := range to {
		out = append(out, *p)
	}
	return out
}

// healthy reports whether the destination is alive in gossip, responds to probes without loss, and has a known path
// MTU.
func (p nodePair) healthy() bool {
	return p.Gossip == agentapi.Alive && p.Probes != nil && p.Probes.Loss == 0 && p.Probes.SilentSince.IsZero() && p.Probes.MTU > 0
}

// PrintMatrix writes a line for each pair of nodes. In a large cluster, it omits the healthy pairs.
func PrintMatrix(w io.Writer, c Cluster, now time.Time) {
	all := Pairs(c.Nodes)
	shown := all
	if len(all) > maxPeerLines {
		shown = slices.DeleteFunc(slices.Clone(all), nodePair.healthy)
		fmt.Fprintf(w, "%d of %d pairs are healthy and not listed: use -o json, or --local on a node.\n\n", len(all)-len(shown), len(all))
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	printRow(t, "FROM", "TO", "GOSSIP", "LAST HANDSHAKE", "ROUND TRIP", "LOSS", "PATH MTU", "PATH")
	for _, p := range shown {
		printRow(t, p.From, p.To, p.Gossip, formatAge(p.LastHandshake, now), p.roundTripCell(now), p.lossCell(), p.mtuCell(), p.pathCell())
	}
	_ = t.Flush()
	printPublished(w, c.Nodes)
	PrintProblems(w, c.Problems)
}

func (p nodePair) roundTripCell(now time.Time) string {
	switch {
	case p.Probes == nil:
		return "-"
	case !p.Probes.SilentSince.IsZero():
		return "no response for " + formatElapsed(p.Probes.SilentSince, now)
	case p.Probes.RoundTrip == 0:
		return "-"
	}
	return p.Probes.RoundTrip.Round(10 * time.Microsecond).String()
}

// formatElapsed formats the time elapsed since t, such as "35s".
func formatElapsed(t, now time.Time) string { return strings.TrimSuffix(formatAge(t, now), " ago") }

func (p nodePair) pathCell() string {
	if p.Via == "" && p.LastHandshake.IsZero() {
		return "-"
	}
	return formatPath(p.Via)
}

func (p nodePair) lossCell() string {
	if p.Probes == nil {
		return "-"
	}
	return fmt.Sprintf("%.0f%%", 100*p.Probes.Loss)
}

func (p nodePair) mtuCell() string {
	if p.Probes == nil || p.Probes.MTU == 0 {
		return "-"
	}
	return fmt.Sprint(p.Probes.MTU)
}
