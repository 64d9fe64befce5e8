package why

import (
	"strings"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy"
)

// clusterDomain is the default DNS suffix of Service names.
const clusterDomain = "svc.cluster.local"

// destinationDomain returns the DNS name that the source resolves to the destination's IP: an external domain or a
// headless Service. Otherwise it returns "".
func (c *course) domain(to Target) string {
	switch {
	case len(to.Resolved) > 0:
		return to.Name
	case c.via != nil && c.via.entrance == byPods:
		return strings.Join([]string{c.via.Name, c.via.Namespace, clusterDomain}, ".")
	}
	return ""
}

// withDNSAnswer returns a copy of the cluster in which the source pod has resolved domain to the destination's IP.
func (c *course) answered(world policy.Cluster, domain policy.Domain) policy.Cluster {
	world.Answers = append(world.Answers[:len(world.Answers):len(world.Answers)], policy.Answer{
		Pod: c.from.pod.PodKey, Name: domain, Address: c.to.address,
	})
	return world
}

// inferDNSAnswer returns the path, updated with the DNS answer that the source's kernel must have. Only that kernel
// knows what a pod has resolved. If it allows traffic that only a domain name rule could allow, the pod must have
// resolved that name.
func (c course) hear(p *agentapi.Passage) *course {
	if p == nil || !p.Passes || c.Egress.Allowed || c.from.pod == nil {
		return &c
	}
	for _, holding := range c.world.Policies {
		if holding.Egress == nil {
			continue
		}
		for _, rule := range *holding.Egress {
			for _, peer := range rule.Peers {
				for _, d := range peer.Domains {
					world := c.answered(c.world, policy.Domain(strings.Replace(string(d), "*", "any", 1)))
					if v := policy.Decide(world, c.out); v.Egress.Allowed {
						c.world, c.Egress, c.Allowed, c.heard = world, v.Egress, c.Ingress.Allowed, d
						return &c
					}
				}
			}
		}
	}
	return &c
}
