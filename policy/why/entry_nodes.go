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
	Node            string  `json:"node"`
	Verdict         Verdict `json:"verdict"`
	AtHop           HopKind `json:"at,omitempty"`
	Cause           string  `json:"cause,omitempty"`
	OtherPathPasses bool    `json:"partial,omitempty"`
}

// eligibleNodes returns the nodes that may receive the outside clients of a path, starting with the backend's node. A
// load balancer skips the nodes without a ready endpoint of a Local Service, but the router of an external IP does not.
//
// Nodes that are not Ready or are labeled as excluded come last. MetalLB ignores the condition, and with
// --ignore-exclude-lb also the label (speaker/layer2_controller.go). kube-vip's elections ignore both.
func (snap Snapshot) eligibleNodes(c *connectionPath) []string {
	a := c.service
	var names, unlikely []string
	for _, n := range snap.Cluster.Nodes {
		_, isExcluded := n.Labels[excludedFromLoadBalancers]
		hasEndpoint := slices.ContainsFunc(a.Backends, func(b Backend) bool { return b.Ready && b.Node == n.Name })
		switch {
		case a.IsLoadBalancer && a.ExternalTrafficLocal && !hasEndpoint:
		case n.Name == c.to.node:
			names = slices.Insert(names, 0, n.Name)
		case isExcluded || slices.Contains(snap.NotReady, n.Name):
			unlikely = append(unlikely, n.Name)
		default:
			names = append(names, n.Name)
		}
	}
	return append(names, unlikely...)
}

// planEntryNodes adds a trace through each eligible node, if the path of trace starts at an IP that is on no node.
// all holds the paths from which that path was chosen.
func (snap Snapshot) planEntryNodes(trace Trace, all []connectionPath) Trace {
	if !trace.path.hasUnknownEntryNode() || trace.path.dialsAddressBehindNAT() || snap.Gaps.IncompleteIPs {
		return trace
	}
	if len(trace.path.sourceRangesThatExcludeClient()) > 0 { // kube-proxy drops the client on every node
		return trace
	}
	frontends := slices.CompactFunc(slices.Clone(all), func(a, b connectionPath) bool { return a.dialedAddr == b.dialedAddr })
	trace.entryNodes = snap.eligibleNodes(trace.path)
	for _, node := range trace.entryNodes[:min(len(trace.entryNodes), maxEntryNodes)] {
		through := Trace{query: trace.query, nodeConditions: trace.nodeConditions, gaps: trace.gaps, source: trace.source}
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
			more, end := snap.servicePaths(a, trace.path.from)
			paths, through.failedHops = append(paths, more...), []Hop{end}
		}
		if len(paths) > 0 {
			through = snap.choosePath(through, paths)
		}
		trace.entryTraces = append(trace.entryTraces, through)
	}
	return trace
}

// ThroughEachNode returns a trace for each node that may receive the connection, if an outside client dials a load
// balancer IP or an external IP that is on no node. Pass their results to [Trace.CompareNodes].
func (trace Trace) ThroughEachNode() []Trace { return trace.entryTraces }

// CompareNodes combines the results of [Trace.ThroughEachNode], and returns the index of the result whose hops it
// shows. The verdict is Unclear unless all eligible nodes agree.
func (trace Trace) CompareNodes(results []Result) (r Result, shown int) {
	nodes, entries := map[Verdict][]string{}, make([]EntryResult, len(results))
	worstFirst := []Verdict{Blocked, Unclear, Passes}
	for i, each := range results {
		entries[i] = EntryResult{trace.entryNodes[i], each.Verdict, each.AtHop, each.Cause, each.OtherPathPasses}
		nodes[each.Verdict] = append(nodes[each.Verdict], trace.entryNodes[i])
		if slices.Index(worstFirst, each.Verdict) < slices.Index(worstFirst, results[shown].Verdict) {
			shown = i
		}
	}
	r = results[shown]
	r.EntryNodes = entries
	summary := describeNodes(nodes)
	switch {
	case len(nodes[Blocked]) > 0 && len(nodes[Passes]) > 0:
		summary = "the result depends on the node that receives it: " + summary
	case len(results) < len(trace.entryNodes):
		summary = fmt.Sprintf("only %d of %d eligible nodes were traced: %s", len(results), len(trace.entryNodes), summary)
	case len(nodes) == 1 && r.Verdict != Unclear:
		summary = "all eligible nodes agree: " + summary
	}
	if len(nodes) > 1 || len(results) < len(trace.entryNodes) {
		r.Verdict, r.AtHop = Unclear, HopService
		r.Cause = strings.TrimSuffix(summary+": "+r.Cause, ": ")
	}
	r.OtherPathPasses = r.Verdict == Blocked && slices.ContainsFunc(results, func(each Result) bool { return each.OtherPathPasses })
	if i := slices.IndexFunc(r.Hops, func(hop Hop) bool { return hop.Kind == HopService }); i >= 0 {
		r.Hops = slices.Clone(r.Hops)
		r.Hops[i].Notes = append(slices.Clip(r.Hops[i].Notes), summary)
	}
	return trace.withFamilyResult(r), shown
}

// describeNodes says through which nodes a connection has each verdict. The worst verdict is last.
func describeNodes(nodes map[Verdict][]string) string {
	const maxListed = 4
	var parts []string
	for _, v := range []Verdict{Passes, Unclear, Blocked} {
		if len(nodes[v]) > 0 {
			verb := map[Verdict]string{Passes: "passes", Unclear: "is unknown", Blocked: "stops"}[v]
			parts = append(parts, verb+" through "+phrase.List(nodes[v], maxListed))
		}
	}
	return "it " + strings.Join(parts, ", and ")
}
