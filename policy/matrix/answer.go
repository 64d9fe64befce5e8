package matrix

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

// verdictKey is a flow reduced to the properties that policies can distinguish.
type question struct {
	from, to         int // equivalence class IDs
	fromNode, toNode int
	itself, hairpin  bool
	port             Port
}

// maxCachedVerdicts limits the cache to about 100 MB. There is one key per pair of classes and port. Clearing a full
// cache costs little, because cells are computed row by row and mostly reuse recent entries.
const maxAnswers = 200_000

// Placeholder pod names, which no real pod can have, used in the reasons of cached verdicts. Cell.Verdict substitutes
// the real names.
const (
	sourceName      = "\x01"
	destinationName = "\x02"
)

// needsFullCluster reports whether the cache must be bypassed, because an endpoint is a node IP and some pod also has a
// node's IP.
func (m *Matrix) plain(src, dst *side) bool { return m.ambiguous && (src.ofNode || dst.ofNode) }

func (m *Matrix) answer(src, dst *side, f policy.Flow) *policy.Verdict {
	if m.plain(src, dst) {
		v := policy.Decide(m.cluster, f)
		return &v
	}
	q := question{from: src.kind, to: dst.kind, fromNode: -1, toNode: -1, port: Port{f.Protocol, f.Port}}
	q.itself, q.hairpin = src.pod != nil && src.pod == dst.pod, f.Hairpin
	// Nodes are irrelevant to traffic between two pods.
	betweenPods := src.pod != nil && dst.pod != nil
	if !betweenPods {
		q.fromNode, q.toNode = src.node, dst.node
	}
	if v := m.answers[q]; v != nil {
		return v
	}
	c := m.part(src, dst, f)
	if !betweenPods {
		c.Nodes = m.nodes(f)
	}
	v := policy.Decide(c, f)
	if len(m.answers) >= m.most {
		clear(m.answers)
	}
	m.answers[q] = &v
	return &v
}

// minimalCluster returns a cluster with only the pods, namespaces and policies needed to evaluate f.
func (m *Matrix) part(src, dst *side, f policy.Flow) policy.Cluster {
	var c policy.Cluster
	add := func(s *side, name string, addresses ...netip.Addr) {
		if s.pod == nil {
			return
		}
		p := *s.pod
		p.Name, p.Addresses = name, addresses
		c.Pods = append(c.Pods, p)
		c.Namespaces = append(c.Namespaces, m.spaces[p.Namespace])
	}
	if src.pod != nil && src.pod == dst.pod {
		add(src, sourceName, f.Source, f.Destination)
	} else {
		add(src, sourceName, f.Source)
		add(dst, destinationName, f.Destination)
	}
	which := slices.Concat(src.policies, dst.policies)
	slices.Sort(which)
	for _, i := range slices.Compact(which) {
		c.Policies = append(c.Policies, m.cluster.Policies[i])
	}
	return c
}

// relevantNodes returns the nodes that have or host an endpoint of f, or that share a mesh IP with its source node.
func (m *Matrix) nodes(f policy.Flow) []policy.Node {
	near := map[netip.Addr]bool{f.Source: true, f.Destination: true}
	has := func(n policy.Node) bool {
		return slices.ContainsFunc(n.All(), func(a netip.Addr) bool { return near[a] })
	}
	for _, n := range m.cluster.Nodes {
		if slices.Contains(n.Addresses, f.Source) {
			for _, a := range n.Mesh {
				near[a] = true
			}
		}
	}
	from, to := m.nodeOf(f.Source), m.nodeOf(f.Destination)
	var out []policy.Node
	for i, n := range m.cluster.Nodes {
		if i == from || i == to || has(n) {
			out = append(out, n)
		}
	}
	return out
}
