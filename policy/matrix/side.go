package matrix

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// addrInfo describes an IP as policies see it. IPs of one equivalence class differ only in their node.
type side struct {
	pod      *identity.Pod // nil if the IP is not a pod's
	ofNode   bool          // the IP belongs to a node
	kind     int
	node     int   // index of the node whose pod CIDRs contain the IP, or -1
	policies []int // indexes of the policies that select the pod
}

func (s *side) name() string {
	if s.pod == nil {
		return ""
	}
	return s.pod.Name
}

// lookupAddr returns the addrInfo for a, and caches it.
func (m *Matrix) side(a netip.Addr) *side {
	if s := m.sides[a]; s != nil {
		return s
	}
	s := &side{ofNode: m.ofNodes[a], node: m.nodeOf(a)}
	m.sides[a] = s
	p := m.owner[a]
	if p == nil {
		s.kind = m.kind("address " + a.String())
		return s
	}
	ns, known := m.spaces[p.Namespace]
	if !known {
		s.kind = m.kind("address " + a.String())
		return s
	}
	id := identity.New(ns, *p)
	key := id.Key()
	s.pod, s.policies = p, m.selectingPolicies(id)
	s.kind = m.kind("pod " + string(key[:]) + m.inBlocks(a))
	return s
}

// internClass returns the ID of the equivalence class with the given key.
func (m *Matrix) kind(name string) int {
	n, known := m.kinds[name]
	if !known {
		n = len(m.kinds)
		m.kinds[name] = n
	}
	return n
}

func (m *Matrix) selectingPolicies(id *identity.Identity) []int {
	found, known := m.selecting[id.Key()]
	if known {
		return found
	}
	for i, p := range m.cluster.Policies {
		if p.Selects(id.Namespace(), id.NamespaceLabels(), id.Labels()) {
			found = append(found, i)
		}
	}
	m.selecting[id.Key()] = found
	return found
}

// blockMembershipKey encodes which of the policies' CIDR blocks contain a.
func (m *Matrix) inBlocks(a netip.Addr) string {
	var in []byte
	for i, b := range m.blocks {
		if b.Contains(a) {
			in = binary.AppendUvarint(in, uint64(i))
		}
	}
	return string(in)
}

// distinctBlocks returns the distinct CIDR blocks of all policies.
func blocks(policies []policy.Policy) []policy.Block {
	var out []policy.Block
	seen := map[string]bool{}
	for _, r := range rules(policies) {
		for _, peer := range r.Peers {
			if peer.Block == nil {
				continue
			}
			if name := blockName(*peer.Block); !seen[name] {
				seen[name] = true
				out = append(out, *peer.Block)
			}
		}
	}
	return out
}

// allRules returns the ingress and egress rules of all policies.
func rules(policies []policy.Policy) []policy.Rule {
	var out []policy.Rule
	for _, p := range policies {
		for _, in := range []*policy.Rules{p.Ingress, p.Egress} {
			if in != nil {
				out = append(out, *in...)
			}
		}
	}
	return out
}

func blockName(b policy.Block) string {
	name := b.CIDR.String()
	for _, e := range b.Except {
		name += " " + e.String()
	}
	return name
}

func (m *Matrix) nodeOf(a netip.Addr) int {
	return slices.IndexFunc(m.cluster.Nodes, func(n policy.Node) bool {
		return slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
	})
}
