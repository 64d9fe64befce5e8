package compile

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// Revocations describes how a Commit may have denied open connections. Pods that only start and stop cause none. A
// change of a Node or of more than 64 policies, or a repair of the table, covers all connections of selected local
// pods.
type Revocations struct {
	// RulesChanged is true if a policy, a label or a node has changed the ruleset.
	RulesChanged bool
	// OnlyAffected narrows Rules to the connections that have one of the IPs in AffectedIPs, which may be empty or repeat
	// an IP.
	OnlyAffected bool
	AffectedIPs  []netip.Addr
	// OrphanedIPs has the IPs of other nodes' pods that were deleted from the API server before their node released the
	// IPs. Such an IP causes a scan only if its node has not withdrawn it by the end of the reset delay.
	OrphanedIPs []netip.Addr
	// ReplacedIPs has the IPs that other nodes' pods have given up for new ones, even if the ruleset did not change.
	ReplacedIPs []netip.Addr
	// ReleasedCIDRs has the pod CIDRs that were added to Network.ReleasedCIDRs, even if the ruleset did not change.
	ReleasedCIDRs []netip.Prefix
}

// revocationLog holds the revocations of the next Commit, and of the last one.
type revocationLog struct{ pending, committed Revocations }

func (l *revocationLog) commit(t ruleset.Transaction) {
	if t.Empty() {
		l.pending = Revocations{ReplacedIPs: l.pending.ReplacedIPs, ReleasedCIDRs: l.pending.ReleasedCIDRs}
	}
	l.committed, l.pending = l.pending, Revocations{}
}

// Revocations returns the revocations of the last Commit.
func (c *Compiler) Revocations() Revocations { return c.revocations.committed }

// recordRevocations adds the pending changes to the revocations of the next Commit.
func (c *Compiler) recordRevocations(changes identity.Changes, oldPolicies map[policy.Name]*policy.Policy) {
	r := &c.revocations.pending
	affectsAll := r.RulesChanged && !r.OnlyAffected || c.network.dirty || len(oldPolicies) > maxChangedPoliciesToCheck
	switch {
	case affectsAll:
		r.RulesChanged, r.OnlyAffected, r.AffectedIPs = true, false, nil
	case len(oldPolicies) > 0 || changes.Relabeled:
		r.RulesChanged, r.OnlyAffected = true, true
		r.AffectedIPs = slices.Concat(r.AffectedIPs, c.subjectsOfChanges(oldPolicies, changes), c.relabeledForSelectors(changes))
	}
	r.OrphanedIPs = c.appendRemote(r.OrphanedIPs, changes.OrphanedIPs)
	r.ReplacedIPs = c.appendRemote(r.ReplacedIPs, changes.ReplacedIPs)
}

// recordReleasedCIDRs records the pod CIDRs that lose their Node with the next network. It omits those of another CNI
// plugin, which may use any of their IPs for the node itself.
func (c *Compiler) recordReleasedCIDRs(next Network) {
	old, isSkipped := c.network.current, map[netip.Prefix]bool{}
	for _, cidr := range old.ReleasedCIDRs {
		isSkipped[cidr] = true
	}
	for _, n := range old.Nodes {
		for _, cidr := range n.PodCIDRs {
			isSkipped[cidr] = slices.Contains(old.Exceptions.PreviousNodes, n.Name)
		}
	}
	for _, cidr := range next.ReleasedCIDRs {
		if !isSkipped[cidr] {
			c.revocations.pending.ReleasedCIDRs = append(c.revocations.pending.ReleasedCIDRs, cidr)
		}
	}
}

// subjectsOfChanges returns the IPs of the local pods whose policies have changed, or that other policies select now.
func (c *Compiler) subjectsOfChanges(oldPolicies map[policy.Name]*policy.Policy, changes identity.Changes) (ips []netip.Addr) {
	was, is := newPolicyStore(), newPolicyStore() // the changed policies, indexed by their subjects
	for name, old := range oldPolicies {
		if old != nil {
			was.storeEnforced(*old)
		}
		if p, exists := c.policies.enforced[name]; exists {
			is.storeEnforced(p)
		}
	}
	isSelected := func(id *identity.Identity) bool {
		return id != nil && slices.ContainsFunc(bothVersions(id), func(version *identity.Identity) bool {
			return len(was.namesSelecting(version))+len(is.namesSelecting(version)) > 0
		})
	}
	for a := range c.attachments.interfacesByIP {
		before, now := changes.BeforeRelabel[a], c.identities.Lookup(a)
		hasOtherPolicies := before != nil && now != nil && !maps.Equal(c.policies.namesSelecting(before), c.policies.namesSelecting(now))
		if hasOtherPolicies || isSelected(before) || isSelected(now) {
			ips = append(ips, a)
		}
	}
	return ips
}

// namesSelecting returns the names of the enforced policies that select a pod, regardless of their enforcement windows.
func (s *policyStore) namesSelecting(id *identity.Identity) map[policy.Name]bool {
	names := map[policy.Name]bool{}
	for _, namespace := range []string{"", id.Namespace()} {
		for p := range s.policiesSelecting(namespace, id) {
			names[p.Key()] = true
		}
	}
	return names
}

// relabeledForSelectors returns the IPs of the relabeled pods that the rules of local pods may match differently now.
func (c *Compiler) relabeledForSelectors(changes identity.Changes) (ips []netip.Addr) {
	alike := map[[2]*identity.Identity]bool{} // a namespace's label changes many pods with the same identity
	for a, before := range changes.BeforeRelabel {
		pair := [2]*identity.Identity{before, c.identities.Lookup(a)}
		if _, known := alike[pair]; !known {
			alike[pair] = c.peers.matchesAlike(pair[0], pair[1])
		}
		if !alike[pair] {
			ips = append(ips, a)
		}
	}
	return ips
}

// matchesAlike reports whether no rule can tell two identities apart. It returns false for nil, and for pending labels.
func (pi *peerIndex) matchesAlike(a, b *identity.Identity) bool {
	if a == nil || b == nil || a.Newest() != a || b.Newest() != b {
		return false
	}
	return slices.Equal(a.NamedPorts(), b.NamedPorts()) && maps.Equal(pi.setsSelecting(a), pi.setsSelecting(b))
}

// appendRemote appends the IPs that are outside this node's pod CIDRs to a list.
func (c *Compiler) appendRemote(list, all []netip.Addr) []netip.Addr {
	for _, a := range all {
		if !supernet.AnyContains(c.network.current.LocalNode().PodCIDRs, a) {
			list = append(list, a)
		}
	}
	return list
}

// AttachedIPs returns the IPs of the local pods. The value tells whether a policy applies to the pod.
func (c *Compiler) AttachedIPs() map[netip.Addr]bool {
	all := make(map[netip.Addr]bool, len(c.attachments.interfacesByIP))
	for a, interfaces := range c.attachments.interfacesByIP {
		all[a] = c.attachments.byInterface[interfaces[0]].hasPolicy()
	}
	return all
}

// IsReleased reports whether another node has recently announced that it has freed a pod IP, which is still free.
func (c *Compiler) IsReleased(a netip.Addr) bool { return c.identities.IsReleased(a) }
