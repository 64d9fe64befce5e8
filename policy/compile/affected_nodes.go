package compile

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// maxSubjectMatches limits the work of CountNodesNeedingSync, which delays other updates.
const maxSubjectMatches = 100_000

// CountNodesNeedingSync returns an upper bound of the number of nodes on which PodSyncScope requires a sync for a new
// pod. It returns false if the pod's namespace is unknown, or if the bound would take too long to compute. It reads
// every policy in the cluster.
func (c *Compiler) CountNodesNeedingSync(newPod identity.Pod) (count int, ok bool) {
	newID := c.identities.Preview(newPod)
	if newID == nil {
		return 0, false
	}
	var affected []policy.Policy
	for _, policies := range append(slices.Collect(maps.Values(c.policies.auditPolicies.policies)), c.policies.enforced) {
		for _, p := range policies {
			if rulesMayWiden(p.Namespace, policy.Ingress, p.Ingress, newID) || rulesMayWiden(p.Namespace, policy.Egress, p.Egress, newID) {
				affected = append(affected, p)
			}
		}
	}
	nodes, counted, matches := map[string]bool{}, map[*identity.Identity]bool{}, 0
	for _, p := range affected {
		for subject := range c.possibleSubjects(p) {
			if matches++; matches > maxSubjectMatches {
				return 0, false
			}
			if !counted[subject] && p.Selects(subject.Namespace(), subject.NamespaceLabels(), subject.Labels()) {
				counted[subject] = true
				for node := range c.identities.Nodes(subject) {
					nodes[node] = true
				}
			}
		}
	}
	return len(nodes), true
}

func (c *Compiler) possibleSubjects(p policy.Policy) iter.Seq[*identity.Identity] {
	if p.Tier == policy.NetworkPolicy {
		return c.identities.IdentitiesIn(p.Namespace)
	}
	return c.identities.Identities()
}

// rulesMayWiden reports whether the rules of a policy in a namespace may allow more traffic once a pod with the given
// identity becomes known. It covers the three cases of PodSyncScope for a new pod.
func rulesMayWiden(namespace string, d policy.Direction, rules *policy.Rules, newID *identity.Identity) bool {
	if rules == nil {
		return false
	}
	for _, r := range *rules {
		// The named ports of an egress rule are resolved for every pod that the rule's peers may cover.
		resolvesNames := d == policy.Egress && slices.ContainsFunc(r.Ports, func(port policy.Port) bool { return port.Name != "" })
		if r.AllPeers && resolvesNames {
			return true
		}
		for _, peer := range r.Peers {
			if peer.SelectsPods() && (r.Action == policy.Deny || peerSelects(namespace, peer, newID)) || !peer.SelectsPods() && resolvesNames {
				return true
			}
		}
	}
	return false
}

// peerSelects reports whether a peer selects id for some subject of its policy. policyNamespace is empty for a
// ClusterNetworkPolicy, which may have a subject in the namespace of id.
func peerSelects(policyNamespace string, peer policy.Peer, id *identity.Identity) bool {
	s := peerSet{namespaceSelector: peer.Namespaces, podSelector: peer.Pods}
	if peer.OwnNamespace {
		s.namespace = cmp.Or(policyNamespace, id.Namespace())
	}
	return s.selects(id)
}
