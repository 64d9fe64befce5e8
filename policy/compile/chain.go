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
	"github.com/kithnet/kith/policy/ruleset"
)

// policyChain is the nftables chain for the policies of one tier and direction that select a local pod. Pods with the
// same policies share it, provided that their named ports resolve to the same numbers.
type chain struct {
	name      string
	tier      policy.Tier
	direction policy.Direction
	policies  []policy.Name // sorted by name
	resolved  resolution
	users     int // reference count, held by attachments
	contents  []*content
	reports   bool // denied packets are logged to NFLOG
}

// podAddress is a pod IP and the identity of its pod.
type addrPod struct {
	addr     netip.Addr
	identity *identity.Identity
}

// identityRef counts the rule groups that select an identity. While there are any, the identity's IPs must be in the
// kernel's identity map.
type naming struct {
	number   uint32
	contents int
}

// canonicalText returns the text that distinguishes the chain from others of its tier and direction. The chain's name
// is a hash of it.
func (ch *chain) text() string {
	var b strings.Builder
	for _, p := range ch.policies {
		fmt.Fprintf(&b, "%s\n", p)
	}
	b.WriteString(ch.resolved.String())
	return b.String()
}

// assignChainName sets ch.name, and returns the existing chain with the same policies, if any. A hash collision with a
// different chain is resolved by hashing again with a counter.
func (c *Compiler) nameChain(ch *chain) (known *chain) {
	text := ch.text()
	for n := 0; ; n++ {
		ch.name = ruleset.ChainName(ch.tier, ch.direction, c.hash(fmt.Sprintf("%d\n%s", n, text)))
		known = c.chains[ch.name]
		if known == nil || known.text() == text {
			return known
		}
	}
}

// acquireChain returns the chain with the policies of a tier and direction that apply to subject at the given time, and
// increments its reference count. It creates the chain if necessary, and returns nil if no policy applies.
func (c *Compiler) acquire(t policy.Tier, d policy.Direction, subject *identity.Identity, at time.Time) *chain {
	holding := c.holding(t, d, subject, at)
	if len(holding) == 0 {
		return nil
	}
	ch := &chain{tier: t, direction: d}
	for _, p := range holding {
		ch.policies = append(ch.policies, p.Key())
	}
	if d == policy.Ingress {
		ch.resolved = resolve(subject, holding)
	}
	known := c.nameChain(ch)
	if known != nil {
		known.users++
		return known
	}
	c.chains[ch.name] = ch
	for _, p := range ch.policies {
		c.chainsOf[p] = append(c.chainsOf[p], ch)
	}
	c.install(ch)
	ch.users++
	return ch
}

// applicablePolicies returns the policies of a tier and direction that apply to subject at the given time, sorted by
// name.
func (c *Compiler) holding(t policy.Tier, d policy.Direction, subject *identity.Identity, at time.Time) []policy.Policy {
	namespace := ""
	if t == policy.NetworkPolicy {
		namespace = subject.Namespace()
	}
	var out []policy.Policy
	for p := range c.policiesOf(namespace, subject) {
		if p.Tier == t && p.In(d) != nil && p.Term.Covers(at) {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(a, b policy.Policy) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// releaseChain decrements a chain's reference count. An unused chain is kept until the end of recompute, because
// another attachment may acquire it.
func (c *Compiler) release(ch *chain) {
	if ch == nil {
		return
	}
	if ch.users--; ch.users == 0 {
		c.dirty.unused[ch] = struct{}{}
	}
}

// deleteChain removes an unused chain and its sets from the ruleset.
func (c *Compiler) drop(ch *chain) {
	old := ch.contents
	c.empty(ch)
	c.deleteSets(old)
	c.want.deleteChain(ch.name)
	if ch.meetsNode() {
		c.want.deleteChain(ch.name + forUntracked)
	}
	delete(c.chains, ch.name)
	for _, p := range ch.policies {
		c.chainsOf[p] = slices.DeleteFunc(c.chainsOf[p], func(o *chain) bool { return o == ch })
		if len(c.chainsOf[p]) == 0 {
			delete(c.chainsOf, p)
		}
	}
}

// rebuildChain recompiles a chain after one of its policies or the nodes changed. Objects that are removed and added
// again do not appear in the transaction.
func (c *Compiler) rebuild(ch *chain) {
	old := ch.contents
	c.empty(ch)
	c.install(ch)
	c.deleteSets(old, ch.contents...)
}

// deleteGroupSets deletes the sets of the rule groups in old, except for sets that a group in kept also uses.
func (c *Compiler) deleteSets(of []*content, others ...*content) {
	for _, x := range of {
		for set := range x.sets {
			if !slices.ContainsFunc(others, func(o *content) bool { _, has := o.sets[set]; return has && o.prefix == x.prefix }) {
				c.want.deleteSet(x.prefix + set)
			}
		}
	}
}

// installChain compiles a chain's policies, and adds the chain with its sets and subchains to the ruleset.
func (c *Compiler) install(ch *chain) {
	ch.contents, ch.reports = nil, c.network.Reports
	for _, g := range c.runs(ch) {
		x := c.build(ch, g)
		ch.contents = append(ch.contents, x)
		c.fill(x)
		if x.open {
			break // the group matches every packet, so later rules are unreachable
		}
	}
	for _, chain := range ch.both() {
		c.want.putChain(chain)
	}
	for _, x := range ch.contents {
		for _, way := range x.chains() {
			c.want.putChain(way)
		}
		if len(x.named) > 0 {
			c.byAddress[ch] = struct{}{}
		}
	}
}

func (c *Compiler) fill(x *content) {
	for set := range x.sets {
		c.want.putSet(ruleset.SpecOf(x.prefix + set))
	}
	c.learn(x)
	c.close(x)
	for id := range x.members() {
		c.contribute(x, id)
	}
	if len(x.named) > 0 {
		x.inBlock = map[netip.Addr][]item{}
		for id := range c.table.Identities() {
			for a := range c.table.Addresses(id) {
				c.name(x, addrPod{a, id})
			}
		}
	}
}

// emptyChain reverts installChain, except that the chain and its own sets stay in the ruleset.
func (c *Compiler) empty(ch *chain) {
	for _, x := range ch.contents {
		c.forget(x)
		c.unclose(x)
		for id := range x.members() {
			c.withdraw(x, id)
		}
		for _, name := range x.lists {
			c.leaveList(name)
		}
		for _, way := range x.chains() {
			c.want.deleteChain(way.Name)
		}
		for a := range x.inBlock {
			c.unname(x, a)
		}
		for _, r := range x.peers {
			c.leaveAll(r.sets, ch)
		}
	}
	delete(c.byAddress, ch)
}

// subchains returns the group's port dispatch chains and its chain for denied packets.
func (x *content) chains() []ruleset.Chain {
	var all []ruleset.Chain
	if x.ways != nil {
		all = append(all, x.ways.chains...)
	}
	if x.denied != nil {
		all = append(all, *x.denied)
	}
	return all
}

// selectedIdentities returns the identities that the group's peers select.
func (x *content) members() map[*identity.Identity]struct{} {
	out := map[*identity.Identity]struct{}{}
	for _, r := range x.peers {
		for _, s := range r.sets {
			maps.Copy(out, s.members)
		}
	}
	return out
}

// addIdentity adds an identity's elements to a group's sets, and schedules its IPs for the kernel's identity map.
func (c *Compiler) contribute(x *content, id *identity.Identity) {
	n := c.names[id]
	if n == nil {
		n = &naming{number: c.table.Number(id)}
	}
	items := c.items(x, id, n.number)
	if len(items) == 0 {
		return
	}
	if n.contents++; n.contents == 1 {
		c.names[id] = n
		c.dirty.renamed[id] = struct{}{}
	}
	for _, i := range items {
		c.want.put(x.prefix+i.set, i.key, ruleset.Value{})
	}
}

// removeIdentity reverts addIdentity.
func (c *Compiler) withdraw(x *content, id *identity.Identity) {
	n := c.names[id]
	if n == nil {
		return
	}
	items := c.items(x, id, n.number)
	if len(items) == 0 {
		return
	}
	if n.contents--; n.contents == 0 {
		delete(c.names, id)
		c.dirty.renamed[id] = struct{}{}
	}
	for _, i := range items {
		c.want.delete(x.prefix+i.set, i.key)
	}
}

// addNamedPorts adds the named ports of a pod whose IP is in one of the group's ipBlocks.
func (c *Compiler) name(x *content, p addrPod) {
	items := x.namedItems(p)
	if len(items) == 0 {
		return
	}
	x.inBlock[p.addr] = items
	for _, i := range items {
		c.want.put(x.prefix+i.set, i.key, ruleset.Value{})
	}
}

func (c *Compiler) unname(x *content, a netip.Addr) {
	for _, i := range x.inBlock[a] {
		c.want.delete(x.prefix+i.set, i.key)
	}
	delete(x.inBlock, a)
}
