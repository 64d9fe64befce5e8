package compile

import (
	"iter"
	"maps"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/egress"
)

// SyncScope names the policies that must be synced from the API server before a label change is applied, because
// applying the change against stale policies could widen access. They are the NetworkPolicies in Namespaces, and all
// ClusterNetworkPolicies.
type SyncScope struct {
	Namespaces []string // sorted
	// EgressGateways is set if the change takes a local pod out of an EgressGateway. Those objects must be synced too,
	// because a newer one may select the pod instead.
	EgressGateways bool
}

// PodSyncScope reports whether updating a pod to the labels and named ports of p could widen access, under the policies
// that currently apply to local pods. It also returns the policies that must be synced before the update. It may return
// false positives, but never false negatives.
func (c *Compiler) PodSyncScope(p identity.Pod) (SyncScope, bool) {
	newID := c.identities.Preview(p)
	// A pod in an unknown namespace has no identity, so its labels have no effect yet. NamespaceSyncScope does the check
	// when the namespace appears.
	if newID == nil || c.identities.SameLabels(p) {
		return SyncScope{}, false
	}
	c.recomputeChains()
	oldID := c.identities.LookupPod(p.Key(), p.UID)
	affected := c.peers.chainsThatMayWiden(oldID, newID)
	namespaces := map[string]struct{}{}
	if oldID != nil {
		c.addLocalNamespacesForClusterChains(maps.Keys(affected), namespaces)
	}
	if len(newID.NamedPorts()) > 0 {
		maps.Copy(affected, c.sets.namedPortChains)
	}
	if oldID == nil {
		maps.Copy(affected, c.chains.chainsDenyingUnknownPods())
	}
	for ch := range affected {
		ch.addPolicyNamespaces(namespaces)
	}
	mayWiden := len(affected) > 0
	if oldID != nil && c.attachments.isLocalPod(p.Key()) && c.policies.subjectMayGainAccess(oldID, newID) {
		namespaces[p.Namespace], mayWiden = struct{}{}, true
	}
	deselects := oldID != nil && mayDeselect(c.network.current.Egress.Objects, oldID, newID) && c.attachments.isLocalPod(p.Key())
	return SyncScope{slices.Sorted(maps.Keys(namespaces)), deselects}, mayWiden || deselects
}

// NamespaceSyncScope reports whether updating a namespace to n could widen access, by changing the result of a selector
// that applies on this node or by switching the namespace's policies to audit mode. It also returns the policies that
// must be synced before the update.
func (c *Compiler) NamespaceSyncScope(n identity.Namespace) (SyncScope, bool) {
	ownPolicies := policy.IsAuditMode(n.Mode) && !policy.IsAuditMode(c.policies.auditPolicies.namespaceModes[n.Name])
	before, known := c.identities.KnownNamespace(n.Name)
	// A known namespace is compared even if it has no pods, because the caller may have deferred its first pod, with a
	// SyncScope that holds only for the current labels.
	sameLabels := known && slices.Equal(before.LabelSet(), n.LabelSet()) || !known && c.identities.SameNamespace(n)
	if sameLabels && !ownPolicies {
		return SyncScope{}, false
	}
	c.recomputeChains()
	var affected []*policyChain
	switch {
	case sameLabels:
	case known:
		affected = c.peers.chainsThatNamespaceMayWiden(before.LabelSet(), n.LabelSet())
		ownPolicies = ownPolicies || c.attachments.hasLocalPodIn(n.Name) && c.policies.subjectsDiffer(before.LabelSet(), n.LabelSet())
	default:
		affected = slices.Collect(maps.Values(c.chains.byName)) // the namespace's pods get their first identity
	}
	namespaces := map[string]struct{}{}
	if ownPolicies {
		namespaces[n.Name] = struct{}{}
	}
	if known {
		c.addLocalNamespacesForClusterChains(slices.Values(affected), namespaces)
	}
	for _, ch := range affected {
		ch.addPolicyNamespaces(namespaces)
	}
	deselects := known && slices.ContainsFunc(c.network.current.Egress.Objects, func(o egress.EgressGateway) bool {
		return o.SelectsNamespace(before.LabelSet()) && !o.SelectsNamespace(n.LabelSet())
	}) && c.attachments.hasLocalPodIn(n.Name)
	return SyncScope{slices.Sorted(maps.Keys(namespaces)), deselects}, deselects || len(affected) > 0 || ownPolicies && len(c.chains.byName) > 0
}

// SameLabels reports whether the pod is already known with the same labels and named ports.
func (c *Compiler) SameLabels(p identity.Pod) bool { return c.identities.SameLabels(p) }

// IsAttached reports whether a pod has an interface on this node.
func (c *Compiler) IsAttached(k identity.PodKey) bool { return c.attachments.isLocalPod(k) }

// KnownPod returns the stored version of a pod, without its IPs.
func (c *Compiler) KnownPod(k identity.PodKey) (identity.Pod, bool) { return c.identities.KnownPod(k) }

// KnownNamespace returns the stored labels and mode of a namespace.
func (c *Compiler) KnownNamespace(name string) (identity.Namespace, bool) {
	n, known := c.identities.KnownNamespace(name)
	n.Mode = c.policies.auditPolicies.namespaceModes[name]
	return n, known
}

// recomputeChains brings the policy chains up to date if policies or attachments have changed.
func (c *Compiler) recomputeChains() {
	if len(c.policies.oldVersions) > 0 || c.attachments.hasChanges() {
		c.recompute()
	}
}

// addLocalNamespacesForClusterChains adds the namespaces of all local pods if a ClusterNetworkPolicy's chain may allow
// more. A NetworkPolicy that has not arrived yet may have taken over from that chain.
func (c *Compiler) addLocalNamespacesForClusterChains(widened iter.Seq[*policyChain], namespaces map[string]struct{}) {
	for ch := range widened {
		if ch.tier == policy.NetworkPolicy {
			continue
		}
		for _, a := range c.attachments.byInterface {
			namespaces[a.Pod.Namespace] = struct{}{}
		}
		return
	}
}

// addPolicyNamespaces adds the namespaces of the chain's NetworkPolicies to a set.
func (ch *policyChain) addPolicyNamespaces(namespaces map[string]struct{}) {
	for _, p := range ch.policies {
		if ch.tier == policy.NetworkPolicy {
			namespaces[p.Namespace] = struct{}{}
		}
	}
}

// chainsThatMayWiden returns the chains that may allow more traffic for a peer whose identity changes from oldID to
// newID. Either identity may be nil.
func (pi *peerIndex) chainsThatMayWiden(oldID, newID *identity.Identity) map[*policyChain]struct{} {
	before, now := pi.setsSelecting(oldID), pi.setsSelecting(newID)
	out := map[*policyChain]struct{}{}
	add := func(sets, others map[*peerSet]struct{}, ignored policy.Action) {
		for s := range sets {
			if _, both := others[s]; both {
				continue
			}
			for ch := range s.refsByChain {
				if ch.usesSetWithOtherAction(s, ignored) {
					out[ch] = struct{}{}
				}
			}
		}
	}
	if oldID != nil && newID != nil && !slices.Equal(oldID.NamedPorts(), newID.NamedPorts()) {
		// Named ports now resolve differently, even in rules that select both identities.
		add(before, nil, policy.Accept)
		add(now, nil, policy.Deny)
		return out
	}
	add(before, now, policy.Accept) // leaving the set of an Accept rule cannot widen access
	add(now, before, policy.Deny)   // joining the set of a Deny rule cannot widen access
	return out
}

// chainsThatNamespaceMayWiden returns the chains that may allow more traffic for the pods of a namespace whose labels
// change. It ignores pod selectors, so that the result also holds for pods whose own changes are still deferred.
func (pi *peerIndex) chainsThatNamespaceMayWiden(before, after identity.Labels) (chains []*policyChain) {
	for _, s := range pi.byName {
		selected := selectorMatches(s.namespaceSelector, after)
		if s.namespace != "" || selected == selectorMatches(s.namespaceSelector, before) {
			continue
		}
		ignored := policy.Accept
		if selected {
			ignored = policy.Deny
		}
		for ch := range s.refsByChain {
			if ch.usesSetWithOtherAction(s, ignored) {
				chains = append(chains, ch)
			}
		}
	}
	return chains
}

// subjectsDiffer reports whether a ClusterNetworkPolicy's subject matches only one of two sets of namespace labels.
func (s *policyStore) subjectsDiffer(before, after identity.Labels) bool {
	for name := range s.byNamespace[""] {
		if selector := s.enforced[name].Namespaces; selectorMatches(selector, before) != selectorMatches(selector, after) {
			return true
		}
	}
	return false
}

// usesSetWithOtherAction reports whether the chain uses s in a rule group whose action differs from the ignored action.
func (ch *policyChain) usesSetWithOtherAction(s *peerSet, ignored policy.Action) bool {
	return slices.ContainsFunc(ch.groups, func(x *ruleGroup) bool { _, has := x.podRulesBySet[s]; return has && x.action != ignored })
}

// setsSelecting returns the peer sets whose selectors match an identity, which need not be in the index.
func (pi *peerIndex) setsSelecting(id *identity.Identity) map[*peerSet]struct{} {
	out := map[*peerSet]struct{}{}
	if id == nil {
		return out
	}
	for s := range pi.candidateSets(id) {
		if s.selects(id) {
			out[s] = struct{}{}
		}
	}
	return out
}

// subjectMayGainAccess reports whether a local pod could gain access when its identity changes from oldID to newID: if
// a policy stops selecting the pod, if a policy that may allow more starts selecting it, or if its named ports change.
// A pod that no policy selected cannot gain access, because it had full access already.
func (s *policyStore) subjectMayGainAccess(oldID, newID *identity.Identity) bool {
	before, now := s.policyNamesFor(oldID), s.policyNamesFor(newID)
	if len(before) == 0 {
		return false
	}
	for n := range before {
		if _, still := now[n]; !still {
			return true
		}
	}
	for n := range now {
		if _, already := before[n]; !already && s.mayAllowMore(s.enforced[n], before) {
			return true
		}
	}
	return !slices.Equal(oldID.NamedPorts(), newID.NamedPorts())
}

// mayAllowMore reports whether a pod could be allowed more traffic if p applied to it in addition to the policies in
// others. A ClusterNetworkPolicy can do so with any rule that is not a Deny. A NetworkPolicy can do so if the pod
// already has a NetworkPolicy or a Baseline policy in the same direction.
func (s *policyStore) mayAllowMore(p policy.Policy, others map[policy.Name]struct{}) bool {
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		switch {
		case p.RulesFor(d) == nil:
		case p.Tier != policy.NetworkPolicy:
			if slices.ContainsFunc(*p.RulesFor(d), func(r policy.Rule) bool { return r.Action != policy.Deny }) {
				return true
			}
		default:
			for n := range others {
				if o := s.enforced[n]; o.Tier != policy.Admin && o.RulesFor(d) != nil {
					return true
				}
			}
		}
	}
	return false
}

// policyNamesFor returns the names of all policies that currently apply to a pod.
func (s *policyStore) policyNamesFor(subject *identity.Identity) map[policy.Name]struct{} {
	out := map[policy.Name]struct{}{}
	for _, t := range []policy.Tier{policy.Admin, policy.NetworkPolicy, policy.Baseline} {
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			for _, p := range s.applicablePolicies(t, d, subject, s.schedule.now) {
				out[p.Key()] = struct{}{}
			}
		}
	}
	return out
}
