package matrix

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// addrInfo holds what policy evaluation needs to know about an IP. IPs with the same classID form an equivalence class:
// no policy distinguishes them, although they may be on different nodes.
type addrInfo struct {
	addr            netip.Addr
	namespaceLabels labels.Labels // of the pod
	pod             *identity.Pod // nil if the IP is not a pod's
	isNodeAddr      bool          // the IP belongs to a node
	isInBlock       bool          // the IP is a pod's, and an ipBlock of some policy contains it
	classID         int
	nodeIndex       int   // index of the node whose pod CIDRs contain the IP, or -1
	policyIndexes   []int // indexes of the policies that select the pod
}

func (i *addrInfo) podName() string {
	if i.pod == nil {
		return ""
	}
	return i.pod.Name
}

// matchesPeer reports whether a peer of a rule for a pod in subjectNamespace matches i, which must be a pod's IP.
func (i *addrInfo) matchesPeer(peer policy.Peer, subjectNamespace string) bool {
	switch {
	case !peer.SelectsPods():
		return peer.Block != nil && peer.Block.Contains(i.addr)
	case peer.Pods == nil:
		return false
	case peer.OwnNamespace:
		return i.pod.Namespace == subjectNamespace && peer.Pods.Matches(labels.Set(i.pod.Labels))
	}
	return peer.Namespaces != nil && peer.Namespaces.Matches(i.namespaceLabels) && peer.Pods.Matches(labels.Set(i.pod.Labels))
}

// lookupAddr returns the addrInfo for a, and caches it.
func (m *Matrix) lookupAddr(a netip.Addr) *addrInfo {
	if s := m.addrInfos[a]; s != nil {
		return s
	}
	s := &addrInfo{addr: a, isNodeAddr: m.nodeAddrs[a], nodeIndex: m.nodeIndexOf(a)}
	m.addrInfos[a] = s
	p := m.podByAddr[a]
	if p == nil {
		s.classID = m.internClass("address " + a.String())
		return s
	}
	ns, known := m.namespaces[p.Namespace]
	if !known {
		s.classID = m.internClass("address " + a.String())
		return s
	}
	id := identity.New(ns, *p)
	key := id.Key()
	s.namespaceLabels = ns.LabelSet()
	s.pod, s.policyIndexes = p, m.selectingPolicies(id)
	blocks := m.blockMembershipKey(a)
	s.classID, s.isInBlock = m.internClass("pod "+string(key[:])+blocks), blocks != ""
	return s
}

// internClass returns the ID of the equivalence class with the given key, and assigns a new ID if the key is new.
func (m *Matrix) internClass(key string) int {
	n, known := m.classIDs[key]
	if !known {
		n = len(m.classIDs)
		m.classIDs[key] = n
	}
	return n
}

func (m *Matrix) selectingPolicies(id *identity.Identity) []int {
	found, known := m.policiesByIdentity[id.Key()]
	if known {
		return found
	}
	for _, i := range m.subjects.Candidates(id.Namespace(), id.Labels().Map()) {
		if m.cluster.Policies[i].Selects(id.Namespace(), id.NamespaceLabels(), id.Labels()) {
			found = append(found, i)
		}
	}
	m.policiesByIdentity[id.Key()] = found
	return found
}

// blockMembershipKey returns a string that encodes which of the policies' ipBlocks contain a, for use in an equivalence
// class key.
func (m *Matrix) blockMembershipKey(a netip.Addr) string {
	var in []byte
	for i, b := range m.blocks {
		if b.Contains(a) {
			in = binary.AppendUvarint(in, uint64(i))
		}
	}
	return string(in)
}

// distinctBlocks returns the distinct CIDR blocks of all policies.
func distinctBlocks(policies []policy.Policy) []policy.IPBlock {
	var out []policy.IPBlock
	seen := map[string]bool{}
	for _, r := range allRules(policies) {
		for _, peer := range r.Peers {
			if peer.Block == nil {
				continue
			}
			if name := blockKey(*peer.Block); !seen[name] {
				seen[name] = true
				out = append(out, *peer.Block)
			}
		}
	}
	return out
}

// allRules returns the ingress and egress rules of all policies.
func allRules(policies []policy.Policy) []policy.Rule {
	var out []policy.Rule
	for _, p := range policies {
		out = append(out, p.AllRules()...)
	}
	return out
}

func blockKey(b policy.IPBlock) string {
	name := b.CIDR.String()
	for _, e := range b.Except {
		name += " " + e.String()
	}
	return name
}

func (m *Matrix) nodeIndexOf(a netip.Addr) int {
	return slices.IndexFunc(m.cluster.Nodes, func(n policy.Node) bool {
		return slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
	})
}
