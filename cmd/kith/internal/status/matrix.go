package status

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/output"
)

// nodePair describes the connectivity from one node to another. `kith status --matrix -o json` prints a list of them.
type pair struct {
	From   string         `json:"from"`
	To     string         `json:"to"`
	Gossip agentapi.State `json:"gossip"`
	// LastHandshake is the time of the latest WireGuard handshake, or zero if there has been none.
	LastHandshake time.Time `json:"lastHandshake"`
	// Probes holds the results of probing through the tunnel. It is nil if the tunnel is not probed.
	Probes *agentapi.Way `json:"probes,omitempty"`
	// Via is the hub that relays the tunnel; absent if the path is direct.
	Via string `json:"via,omitempty"`
}

// Pairs returns the connectivity from each responding node to every other node that it reports on, sorted by node
// names.
func Pairs(nodes []cluster.NodeStatus) []pair {
	out := []pair{}
	for _, n := range nodes {
		if n.Report != nil {
			out = append(out, pairsFrom(*n.Report)...)
		}
	}
	slices.SortFunc(out, func(a, b pair) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) })
	return out
}

func pairsFrom(r agentapi.Report) []pair {
	to := map[string]*pair{}
	reach := func(node string) *pair {
		if to[node] == nil {
			to[node] = &pair{From: r.Node, To: node, Gossip: agentapi.Unknown}
		}
		return to[node]
	}
	for _, m := range r.Members {
		reach(m.Node).Gossip = m.State
	}
	for _, p := range r.Peers {
		reach(p.Node).Via = p.Via
		if met := &reach(p.Node).LastHandshake; met.Before(p.LastHandshake) {
			*met = p.LastHandshake
		}
	}
	for _, p := range r.Ways {
		reach(p.Node).Probes = &p
	}
	delete(to, r.Node)
	var out []pair
	for _, p := range to {
		out = append(out, *p)
	}
	return out
}

// healthy reports whether the destination is alive in gossip, responds to probes without loss, and has a known path
// MTU.
func (p pair) good() bool {
	return p.Gossip == agentapi.Alive && p.Probes != nil && p.Probes.Loss == 0 && p.Probes.SilentSince.IsZero() && p.Probes.MTU > 0
}

// PrintMatrix writes a line for each pair of nodes. In a large cluster, it omits the healthy pairs.
func PrintMatrix(w io.Writer, c Cluster, now time.Time) {
	all := Pairs(c.Nodes)
	shown := all
	if len(all) > maxPeerLines {
		shown = slices.DeleteFunc(slices.Clone(all), pair.good)
		fmt.Fprintf(w, "%d of %d pairs are healthy and not listed: use -o json, or --local on a node.\n\n", len(all)-len(shown), len(all))
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	output.Row(t, "FROM", "TO", "GOSSIP", "LAST HANDSHAKE", "ROUND TRIP", "LOSS", "PATH MTU", "PATH")
	for _, p := range shown {
		output.Row(t, p.From, p.To, p.Gossip, since(p.LastHandshake, now), p.roundTrip(now), p.loss(), p.mtu(), p.path())
	}
	_ = t.Flush()
	printProblems(w, c.Problems)
}

func (p pair) roundTrip(now time.Time) string {
	switch {
	case p.Probes == nil:
		return "-"
	case !p.Probes.SilentSince.IsZero():
		return "no response for " + lasting(p.Probes.SilentSince, now)
	case p.Probes.RoundTrip == 0:
		return "-"
	}
	return p.Probes.RoundTrip.Round(10 * time.Microsecond).String()
}

// formatElapsed formats the time elapsed since t, such as "35s".
func lasting(t, now time.Time) string { return strings.TrimSuffix(since(t, now), " ago") }

func (p pair) path() string {
	if p.Via == "" && p.LastHandshake.IsZero() {
		return "-"
	}
	return path(p.Via)
}

func (p pair) loss() string {
	if p.Probes == nil {
		return "-"
	}
	return fmt.Sprintf("%.0f%%", 100*p.Probes.Loss)
}

func (p pair) mtu() string {
	if p.Probes == nil || p.Probes.MTU == 0 {
		return "-"
	}
	return fmt.Sprint(p.Probes.MTU)
}
