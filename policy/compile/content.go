package compile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxExpandedPorts is the largest number of ports for which a rule gets one element per peer and port. With more ports,
// peers and ports go into separate sets, so that the number of elements is their sum and not their product.
const few = 4

// groupElement is an element of one of a rule group's sets.
type item struct {
	set string // suffix of the set's name, such as ruleset.SetAny
	key ruleset.Key
}

// ruleGroup is the compiled form of consecutive policy rules with the same action in one chain. The elements for the
// identities that its peers select are maintained separately, as pods change.
type content struct {
	action   policy.Action
	accepts  string        // the chain to which accepted packets go
	policies []policy.Name // the policies that the rules come from
	prefix   string        // name prefix of the group's sets
	text     string        // the text whose hash is in setPrefix
	open     bool          // some rule matches every peer and port
	peers    []peerRule
	bySet    map[*peerSet][]int // indexes into podRules, by the peer sets that they use
	named    []namedBlock
	byName   []domainRule
	depends  bool // the group must be rebuilt when node IPs or labels change
	sets     map[string]struct{}
	inBlock  map[netip.Addr][]item // the current result of namedPortElements for each pod IP

	nets     families // IP lists for rules without ports
	blocks   families // IP and port lists for rules with few IP ranges and ports
	openings string   // port list for rules that match any peer; empty if there are none
	classes  []class
	ways     *ways          // selects classes by port; nil if they are checked in sequence
	denied   *ruleset.Chain // logs and drops denied packets; nil if the rules drop directly
	lists    []string       // the lists that the group uses, once per reference
}

// portClass combines the rules that have the same ports, if these are too many to expand per peer. A packet matches if
// its port is in the class and its peer is in one of the class's sets.
type class struct {
	ports string // name of the port list; empty if a portDispatch selects the class
	pods  string // name suffix of the identity set; empty if no peer selects pods
	nets  families
	open  []portRange
}

// podSelectorRule combines the rules that select the same pods.
type peerRule struct {
	sets   []*peerSet
	all    bool
	single []portRange // ports that get one element per identity
	class  string      // name suffix of the identity set of its port class, if any
	names  nameSet     // named ports, resolved for each selected identity
	// unknownPodSet is set for Deny rules with named ports. It is the identity set of a class with every port of their
	// protocols. Unknown pods are denied on all those ports, because their port names cannot be resolved.
	unknown string
}

// namedPortBlock matches named ports of the pods whose IPs are in the sorted ranges.
type namedBlock struct {
	ranges []addrRange
	names  nameSet
}

// buildGroup compiles a run of rules into a ruleGroup, and registers the chain as a user of the peer sets.
func (c *Compiler) build(ch *chain, g run) *content {
	b := builder{compiler: c, chain: ch, content: content{action: g.action, accepts: ch.accepts(), sets: map[string]struct{}{}}}
	for _, r := range g.rules {
		b.rule(r.policy, r.rule)
		if n := len(b.policies); n == 0 || b.policies[n-1] != r.policy.Key() {
			b.policies = append(b.policies, r.policy.Key())
		}
	}
	b.denied = ch.denied(b.action, b.policies, c.hash)
	if b.open {
		for _, r := range b.pods {
			c.leaveAll(r.sets, ch)
		}
		for _, name := range b.lists {
			c.leaveList(name)
		}
		return &content{action: g.action, accepts: b.accepts, policies: b.policies, open: true, denied: b.denied}
	}
	b.finish()
	b.prefix = ch.name
	if ch.tier != policy.NetworkPolicy {
		b.text = g.text(b.named)
		b.prefix = ch.prefix(g.action, b.text, c.hash)
	}
	b.finishClasses()
	return &b.content
}

// groupSetPrefix returns the name prefix for the sets of a rule group. Groups of the chain share a prefix only if they
// have the same action and text.
func (ch *chain) prefix(a policy.Action, text string, hash func(string) string) string {
	for n := 0; ; n++ {
		prefix := ruleset.PrefixOfSets(ch.name, a, hash(fmt.Sprintf("%d\n%s", n, text)))
		if !slices.ContainsFunc(ch.contents, func(x *content) bool { return x.prefix == prefix && x.text != text }) {
			return prefix
		}
	}
}

func (c *Compiler) leaveAll(sets []*peerSet, ch *chain) {
	for _, s := range sets {
		c.peers.leave(s, ch)
	}
}

// groupBuilder compiles rules into a ruleGroup. It first merges rules with the same peers, and then rules with the same
// ports.
type builder struct {
	content
	compiler *Compiler
	chain    *chain
	pods     []podRule
	podsOf   map[string]int // index into pendingPods, by the names of the peer sets
	nets     []ranged
	blocks   []blockRule
	blocksOf map[string]int // index into pendingBlocks, by the key of the IP ranges
	openings []portRange
}

// pendingPodRule collects the ports of all rules that select the same pods.
type podRule struct {
	sets []*peerSet
	ports
}

// pendingBlockRule collects the ports of all rules that match the same IP ranges.
type blockRule struct {
	ranged
	ports []portRange
}

func (b *builder) rule(p policy.Policy, r policy.Rule) {
	ports := rulePorts(r, b.chain.resolved)
	switch {
	case !ports.all && len(ports.ranges)+len(ports.names) == 0:
		return
	case r.AllPeers && ports.all:
		b.open = true
	case r.AllPeers:
		b.openings = append(b.openings, ports.ranges...)
		if len(ports.names) > 0 {
			everyone := policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}
			b.rulePods(p, []policy.Peer{everyone}, withoutRanges(ports))
		}
	default:
		b.rulePods(p, r.Peers, ports)
		b.ruleBlocks(r.Peers, ports)
		b.ruleDomains(r.Peers, ports)
	}
}

func withoutRanges(p ports) ports { return ports{names: p.names} }

// addPodPeers adds the peers of a rule that select pods.
func (b *builder) rulePods(p policy.Policy, peers []policy.Peer, ports ports) {
	var sets []*peerSet
	for _, peer := range peers {
		if peer.OfPods() {
			sets = append(sets, b.compiler.peers.use(p.Namespace, peer, b.chain, b.compiler.table))
		}
	}
	if len(sets) == 0 {
		return
	}
	slices.SortFunc(sets, func(s, o *peerSet) int { return strings.Compare(s.name, o.name) })
	names := make([]string, len(sets))
	for i, s := range sets {
		names[i] = s.name
	}
	at, known := enter(&b.podsOf, strings.Join(slices.Compact(names), "\n\n"), len(b.pods))
	if !known {
		b.pods = append(b.pods, podRule{sets: sets})
	} else {
		b.compiler.leaveAll(sets, b.chain)
	}
	r := &b.pods[at].ports
	r.all, r.ranges, r.names = r.all || ports.all, append(r.ranges, ports.ranges...), append(r.names, ports.names...)
}

// indexOrInsert returns the index stored for key. If there is none, it stores next and returns it with known set to
// false.
func enter(m *map[string]int, key string, at int) (place int, known bool) {
	if *m == nil {
		*m = map[string]int{}
	}
	if place, known = (*m)[key]; !known {
		(*m)[key], place = at, at
	}
	return place, known
}

// addBlockPeers adds the peers of a rule that are ipBlocks or node selectors.
func (b *builder) ruleBlocks(peers []policy.Peer, ports ports) {
	b.depends = b.depends || slices.ContainsFunc(peers, func(p policy.Peer) bool { return p.Block != nil || p.Nodes != nil })
	r := b.compiler.ranged(peers, b.action)
	if len(r.ranges) == 0 {
		return
	}
	if ports.all {
		b.nets = append(b.nets, r)
		return
	}
	if len(ports.ranges) > 0 {
		at, known := enter(&b.blocksOf, r.key, len(b.blocks))
		if !known {
			b.blocks = append(b.blocks, blockRule{ranged: r})
		}
		b.blocks[at].ports = append(b.blocks[at].ports, ports.ranges...)
	}
	if len(ports.names) > 0 {
		b.named = append(b.named, namedBlock{r.ranges, makeNames(ports.names)})
		for _, r := range r.ranges {
			b.sets[byFamily(r.from, ruleset.SetName4, ruleset.SetName6)] = struct{}{}
		}
	}
}

// rangesKey encodes IP ranges as a string, for use as a map key.
func rangesKey(ranges []addrRange) string {
	b := make([]byte, 0, 33*len(ranges))
	for _, r := range ranges {
		from, to := r.from.As16(), r.to.As16()
		b = append(append(append(b, byte(r.from.BitLen())), from[:]...), to[:]...)
	}
	return string(b)
}

func (r peerRule) selects(id *identity.Identity) bool {
	return slices.ContainsFunc(r.sets, func(s *peerSet) bool { _, ok := s.members[id]; return ok })
}

// rulesSelecting returns the indexes of the group's pod rules that select an identity. It iterates over the rules or
// over the identity's peer sets, whichever are fewer.
func (c *Compiler) selecting(x *content, id *identity.Identity) []int {
	sets := c.peers.of[id]
	var out []int
	if len(x.peers) <= len(sets) {
		for i, r := range x.peers {
			if r.selects(id) {
				out = append(out, i)
			}
		}
		return out
	}
	for _, s := range sets {
		out = append(out, x.bySet[s]...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// identityElements returns the elements that an identity with the given number adds to a group's sets. The result is
// computed again to remove them, so it must not depend on state that changes in between.
func (c *Compiler) items(x *content, id *identity.Identity, number uint32) []item {
	var items []item
	for _, i := range c.selecting(x, id) {
		r := x.peers[i]
		if r.all {
			return r.items(number, nil)
		}
		items = append(items, r.items(number, r.names.in(id))...)
	}
	return items
}

// elements returns the rule's elements for an identity number, given the ports to which its named ports resolve.
func (r peerRule) items(number uint32, named []portRange) []item {
	if r.all {
		return []item{{ruleset.SetAny, ruleset.ExactKey(ruleset.NumberPart(number))}}
	}
	var items []item
	if r.class != "" {
		items = append(items, item{r.class, ruleset.ExactKey(ruleset.NumberPart(number))})
	}
	for _, p := range slices.Concat(r.single, named) {
		items = append(items, item{ruleset.SetPort, ruleset.ExactKey(ruleset.NumberPart(number), ruleset.ProtocolPart(p.protocol), ruleset.PortPart(p.first, p.first))})
	}
	return items
}

// namedPortElements returns the elements for the named ports of a pod whose IP is in one of the group's ipBlocks.
func (x *content) namedItems(p addrPod) []item {
	var items []item
	for _, b := range x.named {
		if !within(b.ranges, p.addr) {
			continue
		}
		for _, n := range b.names.in(p.identity) {
			k := ruleset.ExactKey(ruleset.AddrPart(p.addr), ruleset.ProtocolPart(n.protocol), ruleset.PortPart(n.first, n.first))
			items = append(items, item{byFamily(p.addr, ruleset.SetName4, ruleset.SetName6), k})
		}
	}
	return items
}

// byFamily returns v4 if a is an IPv4 address, and v6 otherwise.
func byFamily[T any](a netip.Addr, v4, v6 T) T {
	if a.Is4() {
		return v4
	}
	return v6
}
