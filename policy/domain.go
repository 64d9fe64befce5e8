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

// NormalizeDomain returns the canonical form of name: ASCII letters in lower case, and no trailing dot. DNS ignores
// case only for ASCII.
func NormalizeDomain(name string) Domain {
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

// DNSAnswer is an unexpired DNS answer that a pod received, which resolves Name to Address.
type DNSAnswer struct {
	Pod     identity.PodKey
	Name    Domain
	Address netip.Addr
}

// subjectResolvedPeer reports whether the subject received a DNS answer that resolves one of domains to the peer's IP.
// Answers to other pods do not count: "Pods are expected to make a DNS query for a domain before sending traffic to
// it."
func (c Cluster) subjectResolvedPeer(side flowSide, domains []Domain) bool {
	return slices.ContainsFunc(c.DNSAnswers, func(a DNSAnswer) bool {
		return a.Pod == side.subject.Key() && a.Address == side.peerAddr &&
			slices.ContainsFunc(domains, func(d Domain) bool { return d.Matches(a.Name) })
	})
}

// peerIsInCluster reports whether the peer is a pod or a node, or has an IP in a node's pod CIDRs.
func (c Cluster) peerIsInCluster(side flowSide) bool {
	_, inPodCIDR := c.nodeOwningPodIP(side.peerAddr)
	return side.peer != nil || inPodCIDR || slices.ContainsFunc(c.Nodes, func(n Node) bool { return slices.Contains(n.AllIPs(), side.peerAddr) })
}
