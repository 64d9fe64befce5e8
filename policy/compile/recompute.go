package compile

import (
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

func newDirt() dirt {
	return dirt{
		policies: map[policy.Name]*policy.Policy{}, attachments: map[string]struct{}{},
		renamed: map[*identity.Identity]struct{}{}, unused: map[*chain]struct{}{}, idle: map[string]struct{}{}, memo: newMemo(),
	}
}

// recompute applies all pending changes to the desired ruleset. The order matters. Identities come first, so that
// chains are up to date before attachments acquire them. The identity map comes last, once it is known which identities
// the chains select.
func (c *Compiler) recompute() {
	changes := c.table.TakeChanges()
	c.recomputeIdentities(changes)
	stale := c.staleChains()
	c.recomputeDirt(changes)
	for _, a := range c.dirty.departed {
		c.clear(a)
	}
	c.recomputeAttachments()
	for ch := range stale {
		if ch.users > 0 {
			c.rebuild(ch)
		}
	}
	for ch := range c.dirty.unused {
		if ch.users == 0 {
			c.drop(ch)
		}
	}
	if c.dirty.network {
		c.fillNetwork()
	}
	c.dropLists()
	c.recomputeAddresses(changes)
	c.recomputePerPacket()
	c.recomputeLimits()
	c.recomputeProved()
	c.dirty = newDirt()
}

// recomputeIdentities updates the policy sets for added, deleted and renumbered identities. It removes old elements
// before it adds new ones, because a number may have moved from one identity to another.
func (c *Compiler) recomputeIdentities(changes identity.Changes) {
	for _, ids := range []map[*identity.Identity]struct{}{changes.Gone, changes.Renumbered} {
		for id := range ids {
			c.each(id, c.withdraw)
		}
	}
	for id := range changes.Gone {
		c.peers.disappear(id)
	}
	for id := range changes.Appeared {
		c.peers.appear(id)
	}
	for _, ids := range []map[*identity.Identity]struct{}{changes.Appeared, changes.Renumbered} {
		for id := range ids {
			c.each(id, c.contribute)
		}
	}
}

// forEachGroup calls do for every rule group of the chains that select the identity.
func (c *Compiler) each(id *identity.Identity, do func(*content, *identity.Identity)) {
	for ch := range c.peers.users(id) {
		for _, x := range ch.contents {
			do(x, id)
		}
	}
}

// markPolicy marks a policy as changed, and saves its version from before the first change.
func (d *dirt) note(n policy.Name, policies map[policy.Name]policy.Policy) {
	if _, noted := d.policies[n]; noted {
		return
	}
	d.policies[n] = nil
	if was, ok := policies[n]; ok {
		d.policies[n] = &was
	}
}

// maxPolicyChecks is the number of changed policies above which an attachment is recomputed without checking whether
// any of them affects it.
const manyPolicies = 64

// markAffectedAttachments marks an attachment as dirty if its pod or one of its policies changed.
func (c *Compiler) recomputeDirt(changes identity.Changes) {
	byNamespace := map[string][]policy.Name{}
	for p := range c.dirty.policies {
		byNamespace[p.Namespace] = append(byNamespace[p.Namespace], p)
	}
	for name, a := range c.attachments {
		_, pod := changes.Pods[a.Pod]
		// ClusterNetworkPolicies have no namespace, and can select any pod.
		if pod || c.concerned(a, byNamespace[""]) || c.concerned(a, byNamespace[a.Pod.Namespace]) {
			c.dirty.attachments[name] = struct{}{}
		}
	}
}

// mayBeAffected reports whether one of the changed policies applies or applied to an attachment's pod. It may return
// false positives.
func (c *Compiler) concerned(a *attached, changed []policy.Name) bool {
	if len(changed) > manyPolicies {
		return true
	}
	subject := c.table.Match(a.Pod, a.UID)
	for _, n := range changed {
		for _, ch := range c.chainsOf[n] {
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
			c.clear(a)
		}
	}
	for name := range c.dirty.attachments {
		if a := c.attachments[name]; a != nil {
			c.attach(a)
		}
	}
}

// staleChains returns the chains that must be rebuilt: those with a changed policy and, if the Network changed, those
// that depend on node IPs or have the wrong logging setting.
func (c *Compiler) staleChains() map[*chain]struct{} {
	stale := map[*chain]struct{}{}
	for n, was := range c.dirty.policies {
		is, there := c.policies[n]
		for _, ch := range c.chainsOf[n] {
			if !there || was == nil || !alike(*was, is, ch.direction) {
				stale[ch] = struct{}{}
			}
		}
	}
	if c.dirty.network {
		for _, ch := range c.chains {
			if ch.reports != c.network.Reports || slices.ContainsFunc(ch.contents, func(x *content) bool { return x.depends }) {
				stale[ch] = struct{}{}
			}
		}
	}
	return stale
}

// sameRulesIn reports whether two versions of a policy have the same tier, priority and rules in direction d.
func alike(was, is policy.Policy, d policy.Direction) bool {
	return was.Tier == is.Tier && was.Priority == is.Priority && reflect.DeepEqual(was.In(d), is.In(d))
}

// recomputeAddresses updates the identity map and the named port elements for IPs whose identity changed, and the
// identity map for identities that rules started or stopped selecting.
func (c *Compiler) recomputeAddresses(changes identity.Changes) {
	c.recomputeUnknown(changes)
	for a := range changes.Addresses {
		c.recomputeAddress(a)
		for ch := range c.byAddress {
			for _, x := range ch.contents {
				c.unname(x, a)
				if id := c.table.Lookup(a); id != nil {
					c.name(x, addrPod{a, id})
				}
			}
		}
	}
	for id := range c.dirty.renamed {
		for a := range c.table.Addresses(id) {
			c.recomputeAddress(a)
		}
	}
}

func (c *Compiler) recomputeAddress(a netip.Addr) {
	set := byFamily(a, ruleset.MapIdentity4, ruleset.MapIdentity6)
	id := c.table.Lookup(a)
	if id != nil && (c.namesAll || c.names[id] != nil) {
		c.want.put(set, ruleset.ExactKey(ruleset.AddrPart(a)), ruleset.Value{Priority: c.table.Number(id)})
		return
	}
	c.want.delete(set, ruleset.ExactKey(ruleset.AddrPart(a)))
}
