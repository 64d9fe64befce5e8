// Package matrix computes the connectivity matrix of a cluster: a Cell with a verdict for every pair of endpoints and
// every port.
//
// Each verdict, including its reason text, is identical to that of policy.Decide for the same flow. Decide runs once
// per class of pods that no policy distinguishes, on only the relevant policies, namespaces and nodes. Ten thousand
// pods therefore cost little more than their few hundred classes.
//
// Out of scope: policy semantics (package policy), rendering, and DNS. Cluster.DNSAnswers is ignored, so domain name
// rules match only a DomainEndpoint.
package matrix

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// Endpoint is a traffic endpoint: a pod, or an IP that belongs to no pod.
type Endpoint struct {
	Name      string            // pod namespace/name, or the IP
	Namespace string            // empty unless it is a pod
	Labels    map[string]string // nil unless it is a pod
	Addresses []netip.Addr
	// ReplicaAddresses holds the IPs of a second replica, if the endpoint represents several pods. Traffic from the
	// endpoint to itself is evaluated between the two replicas.
	ReplicaAddresses []netip.Addr

	apiServer []netip.AddrPort // set by APIServerEndpoint
	domain    policy.Domain    // set by DomainEndpoint
}

// Cell is the verdict for one pair of endpoints and one port.
type Cell struct {
	From, To *Endpoint
	Flow     policy.Flow
	// Family is "IPv4" or "IPv6" if the verdict differs between the IP families, and otherwise empty.
	Family  string
	Allowed bool

	verdict                *policy.Verdict
	srcPodName, dstPodName string // pod names, without namespace
}

// Verdict returns the result of policy.Decide for the cell's flow.
func (c Cell) Verdict() policy.Verdict { return c.VerdictWithNames(c.srcPodName, c.dstPodName) }

// VerdictWithNames is like Verdict, but names the two pods from and to in the reason text. Callers use it to show group
// names instead of pod names.
func (c Cell) VerdictWithNames(from, to string) policy.Verdict {
	v := *c.verdict
	names := strings.NewReplacer(sourcePlaceholder, from, destinationPlaceholder, to)
	v.Egress.Reason, v.Ingress.Reason = names.Replace(v.Egress.Reason), names.Replace(v.Ingress.Reason)
	return v
}

// Matrix evaluates flows in one cluster, which the caller must not modify.
type Matrix struct {
	cluster            policy.Cluster
	namespaces         map[string]identity.Namespace
	podByAddr          map[netip.Addr]*identity.Pod
	nodeAddrs          map[netip.Addr]bool // the IPs of all nodes
	podHasNodeAddr     bool                // whether any pod has the same IP as a node
	blocks             []policy.IPBlock
	subjects           labelindex.Selectors // of cluster.Policies
	classIDs           map[string]int
	policiesByIdentity map[identity.Key][]int // indexes of the policies that select each identity
	addrInfos          map[netip.Addr]*addrInfo
	verdictCache       map[verdictKey]*policy.Verdict
	maxCacheEntries    int // size limit of verdictCache
}

// New returns a Matrix for c.
func New(c policy.Cluster) *Matrix {
	m := &Matrix{
		cluster: c, namespaces: map[string]identity.Namespace{}, podByAddr: map[netip.Addr]*identity.Pod{},
		nodeAddrs: map[netip.Addr]bool{}, blocks: distinctBlocks(c.Policies), classIDs: map[string]int{}, subjects: labelindex.Subjects(c.Policies),
		policiesByIdentity: map[identity.Key][]int{}, addrInfos: map[netip.Addr]*addrInfo{}, verdictCache: map[verdictKey]*policy.Verdict{}, maxCacheEntries: maxCachedVerdicts,
	}
	for _, ns := range slices.Backward(c.Namespaces) {
		m.namespaces[ns.Name] = ns
	}
	for _, n := range c.Nodes {
		for _, a := range n.AllIPs() {
			m.nodeAddrs[a] = true
		}
	}
	for i, p := range c.Pods {
		for _, a := range p.Addresses {
			m.podHasNodeAddr = m.podHasNodeAddr || m.nodeAddrs[a]
			if m.podByAddr[a] == nil || p.IsNewerThan(*m.podByAddr[a]) {
				m.podByAddr[a] = &c.Pods[i]
			}
		}
	}
	return m
}

// Cells iterates over the cells for every source, destination and port, in the given order. It skips pairs without a
// common IP family.
func (m *Matrix) Cells(from, to []Endpoint, ports []Port) iter.Seq[Cell] {
	return func(yield func(Cell) bool) {
		for i := range from {
			for j := range to {
				for _, p := range ports {
					for _, cell := range m.PairCells(&from[i], &to[j], p) {
						if !yield(cell) {
							return
						}
					}
				}
			}
		}
	}
}

// PairCells returns the cells for one pair and port: one normally, two if the verdict differs between IP families, and
// none if the endpoints have no family in common.
func (m *Matrix) PairCells(from, to *Endpoint, p Port) []Cell {
	var cells []Cell
	for i, src := range from.Addresses {
		if slices.ContainsFunc(from.Addresses[:i], func(a netip.Addr) bool { return a.Is4() == src.Is4() }) {
			continue
		}
		dst, ok := firstOfFamily(to.Addresses, src)
		if !ok {
			continue
		}
		if src == dst {
			src, dst = distinctReplicas(from, to, src)
		}
		f := policy.Flow{Source: src, Destination: dst, Protocol: p.Protocol, Port: p.Number}
		if from.IsAPIServer() || to.IsAPIServer() {
			cells = append(cells, m.apiServerCell(from, to, f))
			continue
		}
		cells = append(cells, m.newCell(from, to, f))
	}
	if len(cells) < 2 || cells[0].Allowed == cells[1].Allowed {
		return cells[:min(1, len(cells))]
	}
	for i := range cells {
		cells[i].Family = phrase.Family(cells[i].Flow.Source)
	}
	return cells
}

// distinctReplicas returns the source and destination IP for traffic from the IP a to itself. If either endpoint has a
// second replica (Endpoint.ReplicaAddresses), the replica's IP replaces a on that side.
func distinctReplicas(from, to *Endpoint, a netip.Addr) (src, dst netip.Addr) {
	if replica, ok := firstOfFamily(to.ReplicaAddresses, a); ok {
		return a, replica
	}
	if replica, ok := firstOfFamily(from.ReplicaAddresses, a); ok {
		return replica, a
	}
	return a, a
}

// Hairpin converts c, the cell for a pod's traffic to its own IP, to the cell for the same traffic sent through a
// Service. It returns false if c is not traffic from a pod to itself, or if both cells have the same verdict.
func (m *Matrix) Hairpin(c Cell) (other Cell, ok bool) {
	src, dst := m.lookupAddr(c.Flow.Source), m.lookupAddr(c.Flow.Destination)
	if src.pod == nil || src.pod != dst.pod || c.Flow.Hairpin {
		return Cell{}, false
	}
	f := c.Flow
	f.Hairpin = true
	other = m.newCell(c.From, c.To, f)
	other.Family = c.Family
	return other, other.Allowed != c.Allowed
}

// firstOfFamily returns the first IP in all that has the same family as other.
func firstOfFamily(all []netip.Addr, other netip.Addr) (netip.Addr, bool) {
	i := slices.IndexFunc(all, func(a netip.Addr) bool { return a.Is4() == other.Is4() })
	if i < 0 {
		return netip.Addr{}, false
	}
	return all[i], true
}

func (m *Matrix) newCell(from, to *Endpoint, f policy.Flow) Cell {
	src, dst := m.lookupAddr(f.Source), m.lookupAddr(f.Destination)
	f.Untracked = policy.IsNodeLocal(f.Destination) && f.Port == policy.DNSPort // assume NodeLocal DNSCache
	v := m.cachedVerdict(src, dst, f, to.domain)
	return Cell{From: from, To: to, Flow: f, Allowed: v.Allowed, verdict: v, srcPodName: src.podName(), dstPodName: dst.podName()}
}
