package agentapi

import (
	"cmp"
	"slices"
)

// MaxSummaryPeers limits how many unhealthy peers a summarized report lists, and how many problems about other nodes it
// lists per code.
const MaxSummaryPeers = 16

// Summary counts a node's members and peers. Its size does not depend on the number of nodes.
type Summary struct {
	// Members includes the reporting node.
	Members      int `json:"members"`
	MembersAlive int `json:"membersAlive"`
	Tunnels      int `json:"tunnels"`
	// Handshakes counts the tunnels that have completed a handshake. NodeTrafficEncrypted counts the tunnels that also
	// carry traffic to node IPs. RelayedPeers counts the relayed tunnels, by relay node.
	Handshakes           int            `json:"handshakes"`
	NodeTrafficEncrypted int            `json:"nodeTrafficEncrypted"`
	RelayedPeers         map[string]int `json:"relayed,omitempty"`
	// PodsToNodesEncrypted counts the peers to whose IPs at least the pods' connections are encrypted.
	PodsToNodesEncrypted int `json:"podsToNodesEncrypted,omitempty"`
	// Confirmed counts the peers that have responded to a probe through the tunnel since the agent started, and are not
	// unresponsive now. UnconfirmedPeers names up to MaxSummaryPeers of the other nodes, starting with those that have a
	// tunnel.
	Confirmed        int      `json:"confirmed"`
	UnconfirmedPeers []string `json:"unconfirmed,omitempty"`
	// Unhealthy counts the other nodes that are not alive in gossip, have no tunnel, or do not respond through it.
	Unhealthy int `json:"unhealthy"`
	// Degraded counts the responsive nodes whose path has packet loss, or is direct and has a reduced MTU.
	Degraded int `json:"degraded"`
	// Truncated reports that unhealthy peers or problems exceeded MaxSummaryPeers and were omitted.
	Truncated bool `json:"truncated,omitempty"`
}

// Totals returns the counts of a full or a summarized report.
func (r Report) Totals() Summary {
	if r.Summary != nil {
		return *r.Summary
	}
	s := Summary{Members: len(r.Members), Tunnels: len(r.Peers), RelayedPeers: map[string]int{}, Unhealthy: len(r.unhealthyPeers())}
	for _, m := range r.Members {
		if m.State == Alive {
			s.MembersAlive++
		}
	}
	relayed := map[string]bool{}
	for _, p := range r.Peers {
		if !p.LastHandshake.IsZero() {
			s.Handshakes++
		}
		if p.NodeTrafficEncrypted {
			s.NodeTrafficEncrypted++
		}
		if p.PodsToNodeEncrypted {
			s.PodsToNodesEncrypted++
		}
		if p.Via != "" {
			s.RelayedPeers[p.Via]++
			relayed[p.Node] = true
		}
	}
	for _, path := range r.TunnelPaths {
		reducedMTU := path.MTU > 0 && path.MTU < r.Device.MTU && !relayed[path.Node]
		if path.SilentSince.IsZero() && (path.Loss > 0 || reducedMTU) {
			s.Degraded++
		}
	}
	s.Confirmed, s.UnconfirmedPeers = r.confirmedPeers()
	return s
}

// Confirmed reports whether the node has responded to a probe through the tunnel, and is not unresponsive now.
func (path TunnelPath) Confirmed() bool { return path.RoundTrip > 0 && path.SilentSince.IsZero() }

// confirmedPeers returns the values of Summary.Confirmed and Summary.UnconfirmedPeers.
func (r Report) confirmedPeers() (count int, unconfirmed []string) {
	confirmed, seen := map[string]bool{}, map[string]bool{r.Node: true}
	for _, path := range r.TunnelPaths {
		confirmed[path.Node] = path.Confirmed()
	}
	for _, p := range r.Peers {
		seen[p.Node] = true
		if confirmed[p.Node] {
			count++
		} else {
			unconfirmed = append(unconfirmed, p.Node)
		}
	}
	for _, m := range r.Members {
		if !seen[m.Node] {
			unconfirmed = append(unconfirmed, m.Node)
		}
	}
	return count, truncateToMaxPeers(unconfirmed)
}

// Summarize returns the report with Summary set, and with every list that grows with the number of nodes shortened.
// Members, Peers and TunnelPaths then contain only unhealthy peers.
func (r Report) Summarize() Report {
	if r.Summary != nil {
		return r
	}
	s := r.Totals()
	s.Truncated = max(s.Unhealthy, len(r.Keys.WaitsFor)) > MaxSummaryPeers
	listed := truncateToMaxPeers(r.unhealthyPeers())
	r.Members = filterCopy(r.Members, func(m Member) bool { return slices.Contains(listed, m.Node) })
	r.Peers = filterCopy(r.Peers, func(p Peer) bool { return slices.Contains(listed, p.Node) })
	r.TunnelPaths = filterCopy(r.TunnelPaths, func(path TunnelPath) bool { return slices.Contains(listed, path.Node) })
	r.Keys.WaitsFor, r.RejectedClaims = truncateToMaxPeers(r.Keys.WaitsFor), truncateToMaxPeers(r.RejectedClaims)
	r.Gossip.Dropped = truncateToMaxPeers(r.Gossip.Dropped)
	if len(r.Diagnostics) > 0 {
		counts := map[Problem]int{}
		r.Diagnostics = filterCopy(r.Diagnostics, func(p Problem) bool {
			node, aboutNode := p.NodeName()
			if !aboutNode || slices.Contains(listed, node) {
				return true
			}
			kind := Problem{Code: p.Code, Severity: p.Severity}
			counts[kind]++
			s.Truncated = s.Truncated || counts[kind] > MaxSummaryPeers
			return counts[kind] <= MaxSummaryPeers
		})
		r.Problems = ProblemTexts(r.Diagnostics)
	}
	r.Summary = &s
	return r
}

// unhealthyPeers returns the names of the unhealthy peers, ordered by how likely each indicates a fault in the mesh:
// first nodes that are alive but unreachable, then nodes that are down, then nodes that may not run Kith at all.
func (r Report) unhealthyPeers() []string {
	type peerHealth struct{ alive, tunnel, silent bool }
	all := make(map[string]peerHealth, len(r.Members))
	for _, m := range r.Members {
		all[m.Node] = peerHealth{alive: m.State == Alive}
	}
	for _, p := range r.Peers {
		all[p.Node] = peerHealth{alive: all[p.Node].alive, tunnel: true}
	}
	for _, path := range r.TunnelPaths {
		h := all[path.Node]
		h.silent = !path.SilentSince.IsZero()
		all[path.Node] = h
	}
	rank := func(node string) int {
		switch h := all[node]; {
		case h.alive:
			return 0
		case h.tunnel && !h.silent:
			return 1
		case h.tunnel:
			return 2
		}
		return 3
	}
	var names []string
	for node, h := range all {
		if node != r.Node && h != (peerHealth{alive: true, tunnel: true}) {
			names = append(names, node)
		}
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a, b)) })
	return names
}

// filterCopy returns a new slice with the elements for which keep is true. It copies them so that a summary does not
// keep the full report's arrays in memory.
func filterCopy[T any](all []T, keep func(T) bool) []T {
	kept := []T{}
	for _, v := range all {
		if keep(v) {
			kept = append(kept, v)
		}
	}
	return kept
}

func truncateToMaxPeers[T any](all []T) []T {
	return slices.Clone(all[:min(len(all), MaxSummaryPeers)])
}
