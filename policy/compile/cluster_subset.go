package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// ClusterSubset returns the subset of the cluster that policy.Decide needs for a flow between the given IPs: the pods
// with those IPs, their namespaces, the policies that select them, all nodes, the API server and the DNS pods. It
// contains no DNS answers. It includes pending labels, which policy.Decide ignores, and the policies that select them.
// The caller must not modify the result.
func (c *Compiler) ClusterSubset(ips ...netip.Addr) policy.Cluster {
	subset := policy.Cluster{Nodes: c.network.current.Nodes, APIServer: c.network.current.APIServer, DNS: c.groups.dns}
	taken := map[policy.Name]struct{}{}
	for _, a := range ips {
		id := c.addPod(a, &subset)
		if id == nil {
			continue
		}
		for _, version := range bothVersions(id) {
			c.addPoliciesOf(version, &subset, taken)
		}
	}
	return subset
}

// SubjectSubset is like ClusterSubset for one IP, but its policies have only the rules of direction d. After WithPeer,
// it is enough to decide that direction of a flow.
func (c *Compiler) SubjectSubset(subject netip.Addr, d policy.Direction) policy.Cluster {
	subset := c.ClusterSubset(subject)
	for _, policies := range [][]policy.Policy{subset.Policies, subset.Audited} {
		for i := range policies {
			if d == policy.Egress {
				policies[i].Ingress = nil
			} else {
				policies[i].Egress = nil
			}
		}
		slices.SortFunc(policies, policy.Policy.Compare) // policy.Decide sorts them for each flow
	}
	return subset
}

// WithPeer returns a subset that also has the pod with the given IP, if any, and its namespace. The result shares the
// policies of subset, and lacks those of the peer.
func (c *Compiler) WithPeer(subset policy.Cluster, peer netip.Addr) policy.Cluster {
	subset.Pods, subset.Namespaces = slices.Clip(subset.Pods), slices.Clip(subset.Namespaces)
	c.addPod(peer, &subset)
	return subset
}

// addPod adds the pod with an IP and its namespace to subset. It returns the pod's identity, or nil if there is no pod.
func (c *Compiler) addPod(a netip.Addr, subset *policy.Cluster) *identity.Identity {
	p, known := c.identities.PodWithIP(a)
	id := c.identities.Lookup(a)
	if !known || id == nil {
		return nil
	}
	n := identity.Namespace{Name: p.Namespace, Labels: id.NamespaceLabels().Map()}
	if newest := id.Newest(); newest != id {
		p.PendingLabels, n.PendingLabels = new(newest.Labels()), new(newest.NamespaceLabels())
	}
	subset.Pods, subset.Namespaces = append(subset.Pods, p), append(subset.Namespaces, n)
	return id
}

// addPoliciesOf adds the policies that select a pod to part and to taken, unless they are in taken already.
func (c *Compiler) addPoliciesOf(id *identity.Identity, subset *policy.Cluster, taken map[policy.Name]struct{}) {
	for _, namespace := range []string{id.Namespace(), ""} {
		for q := range c.policies.policiesSelecting(namespace, id) {
			if _, has := taken[q.Key()]; !has {
				taken[q.Key()] = struct{}{}
				if !q.Window.Contains(c.policies.schedule.now) {
					subset.Audited = append(subset.Audited, q)
					continue
				}
				subset.Policies = append(subset.Policies, q)
			}
		}
		for name, q := range c.policies.auditPolicies.policies[namespace] {
			if _, has := taken[name]; !has && selectsSubject(q, id) {
				taken[name] = struct{}{}
				subset.Audited = append(subset.Audited, q)
			}
		}
	}
}
