package compile

import (
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

func newDirtyState() dirtyState {
	return dirtyState{
		policies: map[policy.Name]*policy.Policy{}, attachments: map[string]struct{}{},
		remappedIdentities: map[*identity.Identity]struct{}{}, unusedChains: map[*policyChain]struct{}{}, unusedLists: map[string]struct{}{}, cache: newRuleCache(),
	}
}

// recompute applies all pending changes to the desired ruleset. The order matters. Identities come first, so that
// chains are up to date before attachments acquire them. The identity map comes last, once it is known which identities
// the chains select.
func (c *Compiler) recompute() {
	changes := c.identities.TakeChanges()
	c.recomputeIdentities(changes)
	stale := c.staleChains()
	c.markAffectedAttachments(changes)
	for _, a := range c.dirty.deletedAttachments {
		c.clearAttachment(a)
	}
	c.recomputeAttachments()
	for ch := range stale {
		if ch.refCount > 0 {
			c.rebuildChain(ch)
		}
	}
	for ch := range c.dirty.unusedChains {
		if ch.refCount == 0 {
			c.deleteChain(ch)
		}
	}
	if c.dirty.network {
		c.applyNetwork()
	}
	c.deleteUnusedLists()
	c.recomputeAddresses(changes)
	c.recomputePerPacket()
	c.recomputeLimits()
	c.recomputePathMTUs()
	c.dirty = newDirtyState()
}

// recomputeIdentities updates the policy sets for added, deleted and renumbered identities. It removes old elements
// before it adds new ones, because a number may have moved from one identity to another.
func (c *Compiler) recomputeIdentities(changes identity.Changes) {
	for _, ids := range []map[*identity.Identity]struct{}{changes.Gone, changes.Renumbered} {
		for id := range ids {
			c.forEachGroup(id, c.removeIdentity)
		}
	}
	for id := range changes.Gone {
		c.peers.removeIdentity(id)
	}
	for id := range changes.Appeared {
		c.peers.addIdentity(id)
	}
	for _, ids := range []map[*identity.Identity]struct{}{changes.Appeared, changes.Renumbered} {
		for id := range ids {
			c.forEachGroup(id, c.addIdentity)
		}
	}
}

// forEachGroup calls do for every rule group of the chains that select the identity.
func (c *Compiler) forEachGroup(id *identity.Identity, do func(*ruleGroup, *identity.Identity)) {
	for ch := range c.peers.chainsSelecting(id) {
		for _, x := range ch.groups {
			do(x, id)
		}
	}
}

// markPolicy marks a policy as changed, and saves its version from before the first change.
func (d *dirtyState) markPolicy(n policy.Name, policies map[policy.Name]policy.Policy) {
	if _, saved := d.policies[n]; saved {
		return
	}
	d.policies[n] = nil
	if was, ok := policies[n]; ok {
		d.policies[n] = &was
	}
}

// maxPolicyChecks is the number of changed policies above which an attachment is recomputed without checking whether
// any of them affects it.
const maxPolicyChecks = 64

// markAffectedAttachments marks an attachment as dirty if its pod or one of its policies changed.
func (c *Compiler) markAffectedAttachments(changes identity.Changes) {
	byNamespace := map[string][]policy.Name{}
	for p := range c.dirty.policies {
		byNamespace[p.Namespace] = append(byNamespace[p.Namespace], p)
	}
	for name, a := range c.attachments {
		_, pod := changes.Pods[a.Pod]
		// ClusterNetworkPolicies have no namespace, and can select any pod.
		if pod || c.mayBeAffected(a, byNamespace[""]) || c.mayBeAffected(a, byNamespace[a.Pod.Namespace]) {
			c.dirty.attachments[name] = struct{}{}
		}
	}
}

// mayBeAffected reports whether one of the changed policies applies or applied to an attachment's pod. It may return
// false positives.
func (c *Compiler) mayBeAffected(a *attachmentState, changed []policy.Name) bool {
	if len(changed) > maxPolicyChecks {
		return true
	}
	subject := c.identities.Match(a.Pod, a.UID)
	for _, n := range changed {
		for _, ch := range c.chainsByPolicy[n] {
			if slices.Contains(a.chains(), ch) {
				return true
			}
		}
		p, ok := c.policies[n]
		if ok && subject != nil && p.Selects(subject.Namespace(), subject.NamespaceLabels(), subject.Labels()) {
			return true
		}
	}
	return false
}

// recomputeAttachments clears all dirty attachments before it installs any, because an IP may have moved from one to
// another.
func (c *Compiler) recomputeAttachments() {
	for name := range c.dirty.attachments {
		if a := c.attachments[name]; a != nil {
			c.clearAttachment(a)
		}
	}
	for name := range c.dirty.attachments {
		if a := c.attachments[name]; a != nil {
			c.installAttachment(a)
		}
	}
}

// staleChains returns the chains that must be rebuilt: those with a changed policy and, if the Network changed, those
// that depend on node IPs or have the wrong logging setting.
func (c *Compiler) staleChains() map[*policyChain]struct{} {
	stale := map[*policyChain]struct{}{}
	for n, was := range c.dirty.policies {
		is, exists := c.policies[n]
		for _, ch := range c.chainsByPolicy[n] {
			if !exists || was == nil || !sameRulesIn(*was, is, ch.direction) {
				stale[ch] = struct{}{}
			}
		}
	}
	if c.dirty.network {
		for _, ch := range c.chains {
			if ch.logsDenials != c.network.Reports || slices.ContainsFunc(ch.groups, func(x *ruleGroup) bool { return x.dependsOnNodes }) {
				stale[ch] = struct{}{}
			}
		}
	}
	return stale
}

// sameRulesIn reports whether two versions of a policy have the same tier, priority and rules in direction d.
func sameRulesIn(was, is policy.Policy, d policy.Direction) bool {
	return was.Tier == is.Tier && was.Priority == is.Priority && reflect.DeepEqual(was.In(d), is.In(d))
}

// recomputeAddresses updates the identity map and the named port elements for IPs whose identity changed, and the
// identity map for identities that rules started or stopped selecting.
func (c *Compiler) recomputeAddresses(changes identity.Changes) {
	c.recomputeUnknown(changes)
	for a := range changes.Addresses {
		c.recomputeAddress(a)
		for ch := range c.namedPortChains {
			for _, x := range ch.groups {
				c.removeNamedPorts(x, a)
				if id := c.identities.Lookup(a); id != nil {
					c.addNamedPorts(x, podAddress{a, id})
				}
			}
		}
	}
	for id := range c.dirty.remappedIdentities {
		for a := range c.identities.Addresses(id) {
			c.recomputeAddress(a)
		}
	}
}

func (c *Compiler) recomputeAddress(a netip.Addr) {
	set := byFamily(a, ruleset.MapIdentity4, ruleset.MapIdentity6)
	id := c.identities.Lookup(a)
	if id != nil && (c.mapsAllPods || c.identityRefs[id] != nil) {
		c.desired.putElement(set, ruleset.ExactKey(ruleset.AddrPart(a)), ruleset.Value{Priority: c.identities.Number(id)})
		return
	}
	c.desired.deleteElement(set, ruleset.ExactKey(ruleset.AddrPart(a)))
}
