package why

import (
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

// clusterDomain is the default DNS suffix of Service names.
const clusterDomain = "svc.cluster.local"

// destinationDomains returns the DNS names for which domain rules learn the destination's IP when the source pod looks
// it up: a domain with its aliases, or the name of a headless Service. It returns nil for other destinations.
func (c *connectionPath) destinationDomains(to Target) []string {
	switch {
	case c.from.pod == nil, to.Uninspected, c.to.address.IsLinkLocalUnicast():
	case slices.Contains(to.ResolvedIPs, c.to.address): // false after DNAT
		return append([]string{to.Name}, to.Aliases...)
	case c.service != nil && c.service.frontendType == viaHeadless:
		return []string{strings.Join([]string{c.service.Name, c.service.Namespace, clusterDomain}, ".")}
	}
	return nil
}

// withDNSAnswer returns a copy of the cluster in which the source pod has resolved domain to the destination's IP.
func (c *connectionPath) withDNSAnswer(cluster policy.Cluster, domain policy.Domain) policy.Cluster {
	cluster.DNSAnswers = append(cluster.DNSAnswers[:len(cluster.DNSAnswers):len(cluster.DNSAnswers)], policy.DNSAnswer{
		Pod: c.from.pod.PodKey, Name: domain, Address: c.to.address,
	})
	return cluster
}

// withInferredDNSAnswer returns a copy of the path that accounts for DNS lookups by the source pod. Only the source
// node's kernel knows which names the pod has resolved. If the kernel's verdict in trace allows traffic that only a
// domain name rule could allow, the pod must have resolved that name, so the egress decision is recomputed with that
// DNS answer.
func (c connectionPath) withInferredDNSAnswer(trace *agentapi.NodeTrace) *connectionPath {
	if trace == nil || !trace.Accepted || c.Egress.Allowed || c.from.pod == nil {
		return &c
	}
	for _, pol := range c.cluster.Policies {
		if pol.Egress == nil {
			continue
		}
		for _, rule := range *pol.Egress {
			for _, peer := range rule.Peers {
				for _, d := range peer.Domains {
					cluster := c.withDNSAnswer(c.cluster, policy.Domain(strings.Replace(string(d), "*", "any", 1)))
					if v := policy.Decide(cluster, c.egressFlow); v.Egress.Allowed {
						c.cluster = cluster
						c.Egress = v.Egress
						c.Allowed = c.Ingress.Allowed
						c.resolvedDomain = d
						return &c
					}
				}
			}
		}
	}
	return &c
}
