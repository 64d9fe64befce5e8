package compile

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Part returns the subset of the cluster that policy.Decide needs for a flow between the given IPs: the pods with those
// IPs, their namespaces, the policies that select them, all nodes and the API server. It contains no DNS answers. The
// caller must not modify the result.
func (c *Compiler) Part(between ...netip.Addr) policy.Cluster {
	part := policy.Cluster{Nodes: c.network.current.Nodes, APIServer: c.network.current.APIServer}
	taken := map[policy.Name]struct{}{}
	for _, a := range between {
		p, known := c.identities.At(a)
		id := c.identities.Lookup(a)
		if !known || id == nil {
			continue
		}
		part.Pods = append(part.Pods, p)
		part.Namespaces = append(part.Namespaces, identity.Namespace{Name: p.Namespace, Labels: id.NamespaceLabels().Map()})
		for _, namespace := range []string{p.Namespace, ""} {
			for q := range c.policies.policiesSelecting(namespace, id) {
				if _, has := taken[q.Key()]; !has {
					taken[q.Key()] = struct{}{}
					if !q.Term.Covers(c.policies.schedule.now) {
						part.Audited = append(part.Audited, q)
						continue
					}
					part.Policies = append(part.Policies, q)
				}
			}
			for name, q := range c.policies.auditPolicies.policies[namespace] {
				if _, has := taken[name]; !has && q.Selects(id.Namespace(), id.NamespaceLabels(), id.Labels()) {
					taken[name] = struct{}{}
					part.Audited = append(part.Audited, q)
				}
			}
		}
	}
	return part
}
