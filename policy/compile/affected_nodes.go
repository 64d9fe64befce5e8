package compile

import (
	"iter"
	"maps"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

const (
	// maxEstimatedIdentities and maxSubjectMatches limit the work of NodesWithStake, which delays other updates.
	maxEstimatedIdentities = 8
	maxSubjectMatches      = 100_000
)

// NodesWithStake returns an upper bound of the number of nodes on which PodStake reports a stake for one of the given
// new pods. It returns false if the bound would take too long to compute. It reads every policy in the cluster.
func (c *Compiler) NodesWithStake(newPods []identity.Pod) (count int, ok bool) {
	byKey := map[identity.Key]*identity.Identity{}
	for _, p := range newPods {
		if id := c.identities.Imagine(p); id != nil {
			byKey[id.Key()] = id
		}
		if len(byKey) > maxEstimatedIdentities {
			return 0, false
		}
	}
	newIDs := slices.Collect(maps.Values(byKey))
	nodes, counted, matches := map[string]bool{}, map[*identity.Identity]bool{}, 0
	for _, policies := range append(slices.Collect(maps.Values(c.policies.auditPolicies.policies)), c.policies.enforced) {
		for _, p := range policies {
			if !rulesMayWiden(&p, policy.Ingress, newIDs) && !rulesMayWiden(&p, policy.Egress, newIDs) {
				continue
			}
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
	}
	return len(nodes), true
}

func (c *Compiler) possibleSubjects(p policy.Policy) iter.Seq[*identity.Identity] {
	if p.Tier == policy.NetworkPolicy {
		return c.identities.IdentitiesIn(p.Namespace)
	}
	return c.identities.Identities()
}

// rulesMayWiden reports whether a policy may allow more traffic in a direction once a pod with one of the given
// identities becomes known. It covers the three cases of PodStake for a new pod.
func rulesMayWiden(p *policy.Policy, d policy.Direction, newIDs []*identity.Identity) bool {
	rules := p.In(d)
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
			if peer.OfPods() && (r.Action == policy.Deny || peerSelectsAny(p.Namespace, peer, newIDs)) || !peer.OfPods() && resolvesNames {
				return true
			}
		}
	}
	return false
}

func peerSelectsAny(namespace string, peer policy.Peer, ids []*identity.Identity) bool {
	s := peerSet{namespaceSelector: peer.Namespaces, podSelector: peer.Pods}
	if peer.OwnNamespace {
		s.namespace = namespace
	}
	return slices.ContainsFunc(ids, s.selects)
}
