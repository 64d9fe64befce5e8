package matrix

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

// verdictKey is a flow reduced to the properties that policies can distinguish.
type verdictKey struct {
	srcClass, dstClass int // equivalence class IDs
	fromNode, toNode   int
	samePod, hairpin   bool
	port               Port
	resolved           policy.Domain
}

// maxCachedVerdicts limits the cache to about 100 MB. The cache has one entry per source class, destination class and
// port, and is cleared when full. Clearing is cheap, because cells are computed row by row and mostly reuse recent
// entries.
const maxCachedVerdicts = 200_000

// Placeholder pod names, which no real pod can have, used in the reasons of cached verdicts. Cell.Verdict substitutes
// the real names.
const (
	sourcePlaceholder      = "\x01"
	destinationPlaceholder = "\x02"
)

// needsFullCluster reports whether a flow must be evaluated against the whole cluster, without the cache. That is the
// case if src or dst is a node IP, and some pod in the cluster shares an IP with a node.
func (m *Matrix) needsFullCluster(src, dst *addrInfo) bool {
	return m.podHasNodeAddr && (src.isNodeAddr || dst.isNodeAddr)
}

// cachedVerdict returns the verdict for f. resolved is the name that the source has resolved to the destination, if
// any.
func (m *Matrix) cachedVerdict(src, dst *addrInfo, f policy.Flow, resolved policy.Domain) *policy.Verdict {
	if m.needsFullCluster(src, dst) || f.IsDNSCacheQuery() {
		v := policy.Decide(m.cluster, f)
		return &v
	}
	q := verdictKey{srcClass: src.classID, dstClass: dst.classID, fromNode: -1, toNode: -1, port: Port{f.Protocol, f.Port}, resolved: resolved}
	q.samePod, q.hairpin = src.pod != nil && src.pod == dst.pod, f.Hairpin
	// The verdict between two pods does not depend on their nodes, so leave the nodes out of the key.
	betweenPods := src.pod != nil && dst.pod != nil
	if !betweenPods {
		q.fromNode, q.toNode = src.nodeIndex, dst.nodeIndex
	}
	if v := m.verdictCache[q]; v != nil {
		return v
	}
	c := m.minimalCluster(src, dst, f)
	if !betweenPods {
		c.Nodes, c.APIServer = m.relevantNodes(f), m.cluster.APIServer
	}
	if resolved != "" && src.pod != nil {
		c.DNSAnswers = []policy.DNSAnswer{{Pod: c.Pods[0].Key(), Name: resolved, Address: f.Destination}}
	}
	v := policy.Decide(c, f)
	if len(m.verdictCache) >= m.maxCacheEntries {
		clear(m.verdictCache)
	}
	m.verdictCache[q] = &v
	return &v
}

// minimalCluster returns a cluster with only the pods, namespaces and policies needed to evaluate f.
func (m *Matrix) minimalCluster(src, dst *addrInfo, f policy.Flow) policy.Cluster {
	var c policy.Cluster
	add := func(s *addrInfo, name string, addresses ...netip.Addr) {
		if s.pod == nil {
			return
		}
		p := *s.pod
		p.Name, p.Addresses = name, addresses
		c.Pods = append(c.Pods, p)
		c.Namespaces = append(c.Namespaces, m.namespaces[p.Namespace])
	}
	if src.pod != nil && src.pod == dst.pod {
		add(src, sourcePlaceholder, f.Source, f.Destination)
	} else {
		add(src, sourcePlaceholder, f.Source)
		add(dst, destinationPlaceholder, f.Destination)
	}
	indexes := slices.Concat(src.policyIndexes, dst.policyIndexes)
	slices.Sort(indexes)
	for _, i := range slices.Compact(indexes) {
		c.Policies = append(c.Policies, m.cluster.Policies[i])
	}
	return c
}

// relevantNodes returns the nodes needed to evaluate f: nodes that own f's source or destination IP or have it in a pod
// CIDR, and nodes that share a WireGuard mesh IP with the source node.
func (m *Matrix) relevantNodes(f policy.Flow) []policy.Node {
	relevantIPs := map[netip.Addr]bool{f.Source: true, f.Destination: true}
	has := func(n policy.Node) bool {
		return slices.ContainsFunc(n.AllIPs(), func(a netip.Addr) bool { return relevantIPs[a] })
	}
	for _, n := range m.cluster.Nodes {
		if slices.Contains(n.Addresses, f.Source) {
			for _, a := range n.MeshIPs {
				relevantIPs[a] = true
			}
		}
	}
	from, to := m.nodeIndexOf(f.Source), m.nodeIndexOf(f.Destination)
	var out []policy.Node
	for i, n := range m.cluster.Nodes {
		if i == from || i == to || has(n) {
			out = append(out, n)
		}
	}
	return out
}
