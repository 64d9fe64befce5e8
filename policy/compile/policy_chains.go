package compile

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// policyChain is the nftables chain for the policies of one tier and direction that select a local pod. Pods with the
// same policies share it, provided that their named ports resolve to the same numbers.
type policyChain struct {
	name          string
	tier          policy.Tier
	direction     policy.Direction
	policies      []policy.Name // sorted by name
	resolvedPorts resolvedPortNames
	refCount      int // reference count, held by attachments
	groups        []*ruleGroup
	logsDenials   bool // denied packets are logged to NFLOG
}

// podAddress is a pod IP and the identity of its pod.
type podAddress struct {
	addr     netip.Addr
	identity *identity.Identity
}

// identityRef counts the rule groups that select an identity. While there are any, the identity's IPs must be in the
// kernel's identity map.
type identityRef struct {
	number     uint32
	groupCount int
}

// canonicalText returns the text that distinguishes the chain from others of its tier and direction. The chain's name
// is a hash of it.
func (ch *policyChain) canonicalText() string {
	var b strings.Builder
	for _, p := range ch.policies {
		fmt.Fprintf(&b, "%s\n", p)
	}
	b.WriteString(ch.resolvedPorts.String())
	return b.String()
}

// assignChainName sets ch.name, and returns the existing chain with the same policies, if any. A hash collision with a
// different chain is resolved by hashing again with a counter.
func (c *Compiler) assignChainName(ch *policyChain) (known *policyChain) {
	text := ch.canonicalText()
	for n := 0; ; n++ {
		ch.name = ruleset.ChainName(ch.tier, ch.direction, c.hash(fmt.Sprintf("%d\n%s", n, text)))
		known = c.chains[ch.name]
		if known == nil || known.canonicalText() == text {
			return known
		}
	}
}

// acquireChain returns the chain with the policies of a tier and direction that apply to subject at the given time, and
// increments its reference count. It creates the chain if necessary, and returns nil if no policy applies.
func (c *Compiler) acquireChain(t policy.Tier, d policy.Direction, subject *identity.Identity, at time.Time) *policyChain {
	applicable := c.applicablePolicies(t, d, subject, at)
	if len(applicable) == 0 {
		return nil
	}
	ch := &policyChain{tier: t, direction: d}
	for _, p := range applicable {
		ch.policies = append(ch.policies, p.Key())
	}
	if d == policy.Ingress {
		ch.resolvedPorts = resolveIngressPortNames(subject, applicable)
	}
	known := c.assignChainName(ch)
	if known != nil {
		known.refCount++
		return known
	}
	c.chains[ch.name] = ch
	for _, p := range ch.policies {
		c.chainsByPolicy[p] = append(c.chainsByPolicy[p], ch)
	}
	c.installChain(ch)
	ch.refCount++
	return ch
}

// applicablePolicies returns the policies of a tier and direction that apply to subject at the given time, sorted by
// name.
func (c *Compiler) applicablePolicies(t policy.Tier, d policy.Direction, subject *identity.Identity, at time.Time) []policy.Policy {
	namespace := ""
	if t == policy.NetworkPolicy {
		namespace = subject.Namespace()
	}
	var out []policy.Policy
	for p := range c.policiesSelecting(namespace, subject) {
		if p.Tier == t && p.In(d) != nil && p.Term.Covers(at) {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(a, b policy.Policy) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// releaseChain decrements a chain's reference count. An unused chain is kept until the end of recompute, because
// another attachment may acquire it.
func (c *Compiler) releaseChain(ch *policyChain) {
	if ch == nil {
		return
	}
	if ch.refCount--; ch.refCount == 0 {
		c.dirty.unusedChains[ch] = struct{}{}
	}
}

// deleteChain removes an unused chain and its sets from the ruleset.
func (c *Compiler) deleteChain(ch *policyChain) {
	old := ch.groups
	c.emptyChain(ch)
	c.deleteGroupSets(old)
	c.desired.deleteChain(ch.name)
	if ch.appliesToOwnNode() {
		c.desired.deleteChain(ch.name + base.UntrackedSuffix)
	}
	delete(c.chains, ch.name)
	for _, p := range ch.policies {
		c.chainsByPolicy[p] = slices.DeleteFunc(c.chainsByPolicy[p], func(o *policyChain) bool { return o == ch })
		if len(c.chainsByPolicy[p]) == 0 {
			delete(c.chainsByPolicy, p)
		}
	}
}

// rebuildChain recompiles a chain after one of its policies or the nodes changed. Objects that are removed and added
// again do not appear in the transaction.
func (c *Compiler) rebuildChain(ch *policyChain) {
	old := ch.groups
	c.emptyChain(ch)
	c.installChain(ch)
	c.deleteGroupSets(old, ch.groups...)
}

// deleteGroupSets deletes the sets of the rule groups in old, except for sets that a group in kept also uses.
func (c *Compiler) deleteGroupSets(old []*ruleGroup, kept ...*ruleGroup) {
	for _, x := range old {
		for set := range x.setSuffixes {
			if !slices.ContainsFunc(kept, func(o *ruleGroup) bool { _, has := o.setSuffixes[set]; return has && o.setPrefix == x.setPrefix }) {
				c.desired.deleteSet(x.setPrefix + set)
			}
		}
	}
}

// installChain compiles a chain's policies, and adds the chain with its sets and subchains to the ruleset.
func (c *Compiler) installChain(ch *policyChain) {
	ch.groups, ch.logsDenials = nil, c.network.Reports
	for _, g := range c.splitIntoRuns(ch) {
		x := c.buildGroup(ch, g)
		ch.groups = append(ch.groups, x)
		c.fillGroupSets(x)
		if x.matchesAll {
			break // the group matches every packet, so later rules are unreachable
		}
	}
	for _, chain := range ch.withUntrackedVariant() {
		c.desired.putChain(chain)
	}
	for _, x := range ch.groups {
		for _, subchain := range x.subchains() {
			c.desired.putChain(subchain)
		}
		if len(x.namedPortBlocks) > 0 {
			c.namedPortChains[ch] = struct{}{}
		}
	}
}

func (c *Compiler) fillGroupSets(x *ruleGroup) {
	for set := range x.setSuffixes {
		c.desired.putSet(ruleset.SpecOf(x.setPrefix + set))
	}
	c.acquireDomainSets(x)
	c.addUnknownPodDenial(x)
	for id := range x.selectedIdentities() {
		c.addIdentity(x, id)
	}
	if len(x.namedPortBlocks) > 0 {
		x.namedPortsByIP = map[netip.Addr][]groupElement{}
		for id := range c.identities.Identities() {
			for a := range c.identities.Addresses(id) {
				c.addNamedPorts(x, podAddress{a, id})
			}
		}
	}
}

// emptyChain reverts installChain, except that the chain and its own sets stay in the ruleset.
func (c *Compiler) emptyChain(ch *policyChain) {
	for _, x := range ch.groups {
		c.releaseDomainSets(x)
		c.removeUnknownPodDenial(x)
		for id := range x.selectedIdentities() {
			c.removeIdentity(x, id)
		}
		for _, name := range x.lists {
			c.releaseList(name)
		}
		for _, subchain := range x.subchains() {
			c.desired.deleteChain(subchain.Name)
		}
		for a := range x.namedPortsByIP {
			c.removeNamedPorts(x, a)
		}
		for _, r := range x.podRules {
			c.releasePeerSets(r.peerSets, ch)
		}
	}
	delete(c.namedPortChains, ch)
}

// subchains returns the group's port dispatch chains and its chain for denied packets.
func (x *ruleGroup) subchains() []ruleset.Chain {
	var all []ruleset.Chain
	if x.dispatch != nil {
		all = append(all, x.dispatch.chains...)
	}
	if x.denyChain != nil {
		all = append(all, *x.denyChain)
	}
	return all
}

// selectedIdentities returns the identities that the group's peers select.
func (x *ruleGroup) selectedIdentities() map[*identity.Identity]struct{} {
	out := map[*identity.Identity]struct{}{}
	for _, r := range x.podRules {
		for _, s := range r.peerSets {
			maps.Copy(out, s.members)
		}
	}
	return out
}

// addIdentity adds an identity's elements to a group's sets, and schedules its IPs for the kernel's identity map.
func (c *Compiler) addIdentity(x *ruleGroup, id *identity.Identity) {
	n := c.identityRefs[id]
	if n == nil {
		n = &identityRef{number: c.identities.Number(id)}
	}
	elements := c.identityElements(x, id, n.number)
	if len(elements) == 0 {
		return
	}
	if n.groupCount++; n.groupCount == 1 {
		c.identityRefs[id] = n
		c.dirty.remappedIdentities[id] = struct{}{}
	}
	for _, i := range elements {
		c.desired.putElement(x.setPrefix+i.setSuffix, i.key, ruleset.Value{})
	}
}

// removeIdentity reverts addIdentity.
func (c *Compiler) removeIdentity(x *ruleGroup, id *identity.Identity) {
	n := c.identityRefs[id]
	if n == nil {
		return
	}
	elements := c.identityElements(x, id, n.number)
	if len(elements) == 0 {
		return
	}
	if n.groupCount--; n.groupCount == 0 {
		delete(c.identityRefs, id)
		c.dirty.remappedIdentities[id] = struct{}{}
	}
	for _, i := range elements {
		c.desired.deleteElement(x.setPrefix+i.setSuffix, i.key)
	}
}

// addNamedPorts adds the named ports of a pod whose IP is in one of the group's ipBlocks.
func (c *Compiler) addNamedPorts(x *ruleGroup, p podAddress) {
	elements := x.namedPortElements(p)
	if len(elements) == 0 {
		return
	}
	x.namedPortsByIP[p.addr] = elements
	for _, i := range elements {
		c.desired.putElement(x.setPrefix+i.setSuffix, i.key, ruleset.Value{})
	}
}

func (c *Compiler) removeNamedPorts(x *ruleGroup, a netip.Addr) {
	for _, i := range x.namedPortsByIP[a] {
		c.desired.deleteElement(x.setPrefix+i.setSuffix, i.key)
	}
	delete(x.namedPortsByIP, a)
}
