//go:build kernel

package datapathtest

import (
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// withNamedPeersFor replaces the policies of c with NetworkPolicies that allow only the API server and a domain. It
// makes some of the flows' endpoints belong to those peers, which independent random choices rarely do.
func (r randomGenerator) withNamedPeersFor(c policy.Cluster, flows []testFlow) policy.Cluster {
	apiServer := policy.Rule{Peers: []policy.Peer{{APIServer: true}}, AllPorts: true}
	domain := policy.Rule{Peers: []policy.Peer{{Domains: []policy.Domain{"*.example"}}}, AllPorts: true}
	c.Policies = nil
	for _, n := range c.Namespaces {
		c.Policies = append(c.Policies, policy.Policy{
			Namespace: n.Name, Name: "named", Subject: labels.Everything(), Ingress: &policy.Rules{apiServer}, Egress: &policy.Rules{apiServer, domain},
		})
	}
	podAt := func(a netip.Addr) int {
		return slices.IndexFunc(c.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, a) })
	}
	for _, f := range flows {
		switch source := podAt(f.Source); {
		case source < 0:
		case f.Protocol == identity.TCP && !slices.ContainsFunc(slices.Concat(localPodCIDRs, remotePodCIDRs), func(p netip.Prefix) bool { return p.Contains(f.Destination) }) && r.withPercentChance(70):
			c = c.WithAPIServerAt(netip.AddrPortFrom(f.Destination, f.Port))
		case r.withPercentChance(50):
			c.DNSAnswers = append(c.DNSAnswers, policy.DNSAnswer{Pod: c.Pods[source].Key(), Name: "a.example", Address: f.Destination})
		}
	}
	return c
}

// namedPeerCounts counts the flows that would be denied without the API server's endpoints or without DNS answers.
type namedPeerCounts struct{ toAPIServer, fromAPIServer, toDomain int }

func (n *namedPeerCounts) count(l *lab, c policy.Cluster, flows []testFlow) {
	noAPIServer, noAnswers := c, c
	noAPIServer.APIServer, noAnswers.DNSAnswers = nil, nil
	for _, f := range flows {
		switch {
		case !l.referenceAllows(c, f):
		case !l.referenceAllows(noAPIServer, f) && l.isLocalPodIP(f.Source):
			n.toAPIServer++
		case !l.referenceAllows(noAPIServer, f):
			n.fromAPIServer++
		case !l.referenceAllows(noAnswers, f) && policy.Decide(c, f.Flow).Egress.Policy.Namespace != "":
			n.toDomain++
		}
	}
}
