package why

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/phrase"
)

// maxEntryNodes limits the nodes through which a load balancer IP is traced.
const maxEntryNodes = 32

// excludedFromLoadBalancers is the label of the nodes to which most load balancers send no traffic.
const excludedFromLoadBalancers = "node.kubernetes.io/exclude-from-external-load-balancers"

// EntryResult is the outcome of a connection if one node receives it. Its fields mean the same as those of Result.
type EntryResult struct {
	Node    string  `json:"node"`
	Verdict Verdict `json:"verdict"`
	At      Kind    `json:"at,omitempty"`
	Cause   string  `json:"cause,omitempty"`
	Partial bool    `json:"partial,omitempty"`
}

// eligibleNodes returns the nodes that may receive the outside clients of a path, starting with the backend's node. A
// load balancer skips the nodes without a ready endpoint of a Local Service, but the router of an external IP does not.
//
// Nodes that are not Ready or are labeled as excluded come last. MetalLB ignores the condition, and with
// --ignore-exclude-lb also the label (speaker/layer2_controller.go). kube-vip's elections ignore both.
func (w World) eligibleNodes(c *connectionPath) []string {
	a := c.service
	var names, unlikely []string
	for _, n := range w.Cluster.Nodes {
		_, isExcluded := n.Labels[excludedFromLoadBalancers]
		hasEndpoint := slices.ContainsFunc(a.Backends, func(b Backend) bool { return b.Ready && b.Node == n.Name })
		switch {
		case a.IsLoadBalancer && a.OuterNearOnly && !hasEndpoint:
		case n.Name == c.to.node:
			names = slices.Insert(names, 0, n.Name)
		case isExcluded || slices.Contains(w.NotReady, n.Name):
			unlikely = append(unlikely, n.Name)
		default:
			names = append(names, n.Name)
		}
	}
	return append(names, unlikely...)
}

// planEntryNodes returns j with a trace through each eligible node, if its path starts at an IP that is on no node. all
// holds the paths from which that path was chosen.
func (w World) planEntryNodes(j Journey, all []connectionPath) Journey {
	if !j.path.hasUnknownEntryNode() || j.path.dialsAddressBehindNAT() || w.Gaps.Addresses {
		return j
	}
	if len(j.path.excludingSourceRanges()) > 0 { // kube-proxy drops the client on every node
		return j
	}
	frontends := slices.CompactFunc(slices.Clone(all), func(a, b connectionPath) bool { return a.dialedAddr == b.dialedAddr })
	j.entryNodes = w.eligibleNodes(j.path)
	for _, node := range j.entryNodes[:min(len(j.entryNodes), maxEntryNodes)] {
		through := Journey{query: j.query, nodeConditions: j.nodeConditions, gaps: j.gaps, source: j.source}
		var paths []connectionPath
		for _, c := range frontends {
			if c.service == nil {
				paths = append(paths, c)
				continue
			}
			a := *c.service
			if a.node == "" {
				a.node, a.isNodeAssumed = node, true
			}
			more, end := w.servicePaths(a, j.path.from)
			paths, through.failedHops = append(paths, more...), []Station{end}
		}
		if len(paths) > 0 {
			through = w.choosePath(through, paths)
		}
		j.entries = append(j.entries, through)
	}
	return j
}

// ThroughEachNode returns a trace for each node that may receive the connection, if an outside client dials a load
// balancer IP or an external IP that is on no node. Pass their results to [Journey.CompareNodes].
func (j Journey) ThroughEachNode() []Journey { return j.entries }

// CompareNodes combines the results of [Journey.ThroughEachNode], and returns the index of the result whose hops it
// shows. The verdict is Unclear unless all eligible nodes agree.
func (j Journey) CompareNodes(results []Result) (r Result, shown int) {
	nodes, entries := map[Verdict][]string{}, make([]EntryResult, len(results))
	worstFirst := []Verdict{Stops, Unclear, Passes}
	for i, each := range results {
		entries[i] = EntryResult{j.entryNodes[i], each.Verdict, each.At, each.Cause, each.Partial}
		nodes[each.Verdict] = append(nodes[each.Verdict], j.entryNodes[i])
		if slices.Index(worstFirst, each.Verdict) < slices.Index(worstFirst, results[shown].Verdict) {
			shown = i
		}
	}
	r = results[shown]
	r.EntryNodes = entries
	summary := describeNodes(nodes)
	switch {
	case len(nodes[Stops]) > 0 && len(nodes[Passes]) > 0:
		summary = "the result depends on the node that receives it: " + summary
	case len(results) < len(j.entryNodes):
		summary = fmt.Sprintf("only %d of %d eligible nodes were traced: %s", len(results), len(j.entryNodes), summary)
	case len(nodes) == 1 && r.Verdict != Unclear:
		summary = "all eligible nodes agree: " + summary
	}
	if len(nodes) > 1 || len(results) < len(j.entryNodes) {
		r.Verdict, r.At = Unclear, Balancing
		r.Cause = strings.TrimSuffix(summary+": "+r.Cause, ": ")
	}
	r.Partial = r.Verdict == Stops && slices.ContainsFunc(results, func(each Result) bool { return each.Partial })
	if i := slices.IndexFunc(r.Stations, func(s Station) bool { return s.Kind == Balancing }); i >= 0 {
		r.Stations = slices.Clone(r.Stations)
		r.Stations[i].Notes = append(slices.Clip(r.Stations[i].Notes), summary)
	}
	return j.withOwnFamily(r), shown
}

// describeNodes says through which nodes a connection has each verdict. The worst verdict is last.
func describeNodes(nodes map[Verdict][]string) string {
	const maxListed = 4
	var parts []string
	for _, v := range []Verdict{Passes, Unclear, Stops} {
		if len(nodes[v]) > 0 {
			verb := map[Verdict]string{Passes: "passes", Unclear: "is unknown", Stops: "stops"}[v]
			parts = append(parts, verb+" through "+phrase.List(nodes[v], maxListed))
		}
	}
	return "it " + strings.Join(parts, ", and ")
}
