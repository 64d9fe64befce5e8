package compile

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// deniesPods reports whether the group has Deny rules that select pods. Such a group also denies pod CIDR addresses
// without a known identity, because they could belong to any pod.
func (x *content) closes() bool { return x.action == policy.Deny && x.namesPods() }

// unknownPodElements returns the elements that make identity.Unknown match all of the group's pod rules.
func (x *content) unknownItems() []item {
	var items []item
	for _, r := range x.peers {
		items = append(items, r.items(identity.Unknown, nil)...)
		if r.unknown != "" {
			items = append(items, item{r.unknown, ruleset.ExactKey(ruleset.NumberPart(identity.Unknown))})
		}
	}
	return items
}

// addUnknownPodDenial makes a group that denies pods also deny identity.Unknown. It does nothing for other groups.
func (c *Compiler) close(x *content) {
	if !x.closes() {
		return
	}
	c.closing++
	for _, i := range x.unknownItems() {
		c.want.put(x.prefix+i.set, i.key, ruleset.Value{})
	}
}

// removeUnknownPodDenial reverts addUnknownPodDenial.
func (c *Compiler) unclose(x *content) {
	if !x.closes() {
		return
	}
	c.closing--
	for _, i := range x.unknownItems() {
		c.want.delete(x.prefix+i.set, i.key)
	}
}

// chainsDenyingUnknownPods returns the chains that deny IPs without an identity. They may allow a pod more once it
// becomes known.
func (c *Compiler) denying() map[*chain]struct{} {
	out := map[*chain]struct{}{}
	if c.closing == 0 {
		return out
	}
	for _, ch := range c.chains {
		if slices.ContainsFunc(ch.contents, (*content).closes) {
			out[ch] = struct{}{}
		}
	}
	return out
}

// recomputeUnknown schedules all pod IPs for the identity map while any group denies pods, because an unmapped pod IP
// would be denied as unknown. It reverts that once no such group is left.
func (c *Compiler) recomputeUnknown(changes identity.Changes) {
	all := c.closing > 0
	switch {
	case all != c.namesAll:
		for id := range c.table.Identities() {
			c.dirty.renamed[id] = struct{}{}
		}
	case all:
		for id := range changes.Renumbered {
			c.dirty.renamed[id] = struct{}{}
		}
	}
	c.namesAll = all
}
