package policy

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
)

// Domain is a domain name in a rule. It may start with a wildcard, as in "*.example.com", which matches one or more
// entire labels.
type Domain string

// MakeDomain returns the canonical form of name: ASCII letters in lower case, and no trailing dot. DNS ignores case
// only for ASCII.
func MakeDomain(name string) Domain {
	return Domain(strings.Map(func(r rune) rune {
		if 'A' <= r && r <= 'Z' {
			return r + 'a' - 'A'
		}
		return r
	}, strings.TrimSuffix(name, ".")))
}

// Matches reports whether the pattern d matches name, which must not contain a wildcard.
func (d Domain) Matches(name Domain) bool {
	parent, wild := strings.CutPrefix(string(d), "*")
	if !wild {
		return d == name
	}
	return len(name) > len(parent) && strings.HasSuffix(string(name), parent)
}

// Answer is an unexpired DNS answer that a pod received, which resolves Name to Address.
type Answer struct {
	Pod     identity.PodKey
	Name    Domain
	Address netip.Addr
}

// subjectResolvedPeer reports whether the subject received a DNS answer that resolves one of domains to the peer's IP.
// Answers to other pods do not count: "Pods are expected to make a DNS query for a domain before sending traffic to
// it."
func (c Cluster) subjectResolvedPeer(e flowSide, domains []Domain) bool {
	return slices.ContainsFunc(c.Answers, func(a Answer) bool {
		return a.Pod == e.subject.Key() && a.Address == e.peerAddr &&
			slices.ContainsFunc(domains, func(d Domain) bool { return d.Matches(a.Name) })
	})
}

// peerIsInCluster reports whether the peer is a pod or a node, or has an IP in a node's pod CIDRs.
func (c Cluster) peerIsInCluster(e flowSide) bool {
	_, inPodCIDR := c.nodeOwningPodIP(e.peerAddr)
	return e.peer != nil || inPodCIDR || slices.ContainsFunc(c.Nodes, func(n Node) bool { return slices.Contains(n.All(), e.peerAddr) })
}
