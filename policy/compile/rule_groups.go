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
const maxExpandedPorts = 4

// groupElement is an element of one of a rule group's sets.
type groupElement struct {
	setSuffix string // suffix of the set's name, such as ruleset.SetAny
	key       ruleset.Key
}

// ruleGroup is the compiled form of consecutive policy rules with the same action in one chain. The elements for the
// identities that its peers select are maintained separately, as pods change.
type ruleGroup struct {
	action          policy.Action
	acceptChain     string        // the chain to which accepted packets go
	policies        []policy.Name // the policies that the rules come from
	setPrefix       string        // name prefix of the group's sets
	prefixText      string        // the text whose hash is in setPrefix
	matchesAll      bool          // some rule matches every peer and port
	podRules        []podSelectorRule
	podRulesBySet   map[*peerSet][]int // indexes into podRules, by the peer sets that they use
	namedPortBlocks []namedPortBlock
	domainRules     []domainRule
	dependsOnNodes  bool // the group must be rebuilt when node IPs or labels change
	setSuffixes     map[string]struct{}
	namedPortsByIP  map[netip.Addr][]groupElement // the current result of namedPortElements for each pod IP

	addrLists       familyLists // IP lists for rules without ports
	addrPortLists   familyLists // IP and port lists for rules with few IP ranges and ports
	anyPeerPortList string      // port list for rules that match any peer; empty if there are none
	classes         []portClass
	dispatch        *portDispatch  // selects classes by port; nil if they are checked in sequence
	denyChain       *ruleset.Chain // logs and drops denied packets; nil if the rules drop directly
	lists           []string       // the lists that the group uses, once per reference
}

// portClass combines the rules that have the same ports, if these are too many to expand per peer. A packet matches if
// its port is in the class and its peer is in one of the class's sets.
type portClass struct {
	portListName   string // name of the port list; empty if a portDispatch selects the class
	identitySet    string // name suffix of the identity set; empty if no peer selects pods
	classAddrLists familyLists
	portRanges     []portRange
}

// podSelectorRule combines the rules that select the same pods.
type podSelectorRule struct {
	peerSets    []*peerSet
	allPorts    bool
	singlePorts []portRange // ports that get one element per identity
	classSet    string      // name suffix of the identity set of its port class, if any
	portNames   portNameSet // named ports, resolved for each selected identity
	// unknownPodSet is set for Deny rules with named ports. It is the identity set of a class with every port of their
	// protocols. Unknown pods are denied on all those ports, because their port names cannot be resolved.
	unknownPodSet string
}

// namedPortBlock matches named ports of the pods whose IPs are in the sorted ranges.
type namedPortBlock struct {
	ranges []addrRange
	names  portNameSet
}

// buildGroup compiles a run of rules into a ruleGroup, and registers the chain as a user of the peer sets.
func (c *Compiler) buildGroup(ch *policyChain, g ruleRun) *ruleGroup {
	b := groupBuilder{compiler: c, chain: ch, ruleGroup: ruleGroup{action: g.action, acceptChain: ch.acceptChainName(), setSuffixes: map[string]struct{}{}}}
	for _, r := range g.rules {
		b.addRule(r.policy, r.rule)
		if n := len(b.policies); n == 0 || b.policies[n-1] != r.policy.Key() {
			b.policies = append(b.policies, r.policy.Key())
		}
	}
	b.denyChain = ch.newDenyChain(b.action, b.policies, c.hash)
	if b.matchesAll {
		for _, r := range b.pendingPods {
			c.releasePeerSets(r.peerSets, ch)
		}
		for _, name := range b.lists {
			c.releaseList(name)
		}
		return &ruleGroup{action: g.action, acceptChain: b.acceptChain, policies: b.policies, matchesAll: true, denyChain: b.denyChain}
	}
	b.buildLookups()
	b.setPrefix = ch.name
	if ch.tier != policy.NetworkPolicy {
		b.prefixText = g.canonicalText(b.namedPortBlocks)
		b.setPrefix = ch.groupSetPrefix(g.action, b.prefixText, c.hash)
	}
	b.buildClassLookups()
	return &b.ruleGroup
}

// groupSetPrefix returns the name prefix for the sets of a rule group. Groups of the chain share a prefix only if they
// have the same action and text.
func (ch *policyChain) groupSetPrefix(a policy.Action, text string, hash func(string) string) string {
	for n := 0; ; n++ {
		prefix := ruleset.PrefixOfSets(ch.name, a, hash(fmt.Sprintf("%d\n%s", n, text)))
		if !slices.ContainsFunc(ch.groups, func(x *ruleGroup) bool { return x.setPrefix == prefix && x.prefixText != text }) {
			return prefix
		}
	}
}

func (c *Compiler) releasePeerSets(sets []*peerSet, ch *policyChain) {
	for _, s := range sets {
		c.peers.release(s, ch)
	}
}

// groupBuilder compiles rules into a ruleGroup. It first merges rules with the same peers, and then rules with the same
// ports.
type groupBuilder struct {
	ruleGroup
	compiler          *Compiler
	chain             *policyChain
	pendingPods       []pendingPodRule
	pendingPodIndex   map[string]int // index into pendingPods, by the names of the peer sets
	allPortsRanges    []keyedRanges
	pendingBlocks     []pendingBlockRule
	pendingBlockIndex map[string]int // index into pendingBlocks, by the key of the IP ranges
	anyPeerPorts      []portRange
}

// pendingPodRule collects the ports of all rules that select the same pods.
type pendingPodRule struct {
	peerSets []*peerSet
	portSpec
}

// pendingBlockRule collects the ports of all rules that match the same IP ranges.
type pendingBlockRule struct {
	keyedRanges
	ports []portRange
}

func (b *groupBuilder) addRule(p policy.Policy, r policy.Rule) {
	ports := portSpecOf(r, b.chain.resolvedPorts)
	switch {
	case !ports.all && len(ports.ranges)+len(ports.names) == 0:
		return
	case r.AllPeers && ports.all:
		b.matchesAll = true
	case r.AllPeers:
		b.anyPeerPorts = append(b.anyPeerPorts, ports.ranges...)
		if len(ports.names) > 0 {
			everyone := policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}
			b.addPodPeers(p, []policy.Peer{everyone}, onlyNamedPorts(ports))
		}
	default:
		b.addPodPeers(p, r.Peers, ports)
		b.addBlockPeers(r.Peers, ports)
		b.addDomainPeers(r.Peers, ports)
	}
}

func onlyNamedPorts(p portSpec) portSpec { return portSpec{names: p.names} }

// addPodPeers adds the peers of a rule that select pods.
func (b *groupBuilder) addPodPeers(p policy.Policy, peers []policy.Peer, ports portSpec) {
	var sets []*peerSet
	for _, peer := range peers {
		if peer.OfPods() {
			sets = append(sets, b.compiler.peers.acquire(p.Namespace, peer, b.chain, b.compiler.identities))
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
	at, known := indexOrInsert(&b.pendingPodIndex, strings.Join(slices.Compact(names), "\n\n"), len(b.pendingPods))
	if !known {
		b.pendingPods = append(b.pendingPods, pendingPodRule{peerSets: sets})
	} else {
		b.compiler.releasePeerSets(sets, b.chain)
	}
	r := &b.pendingPods[at].portSpec
	r.all, r.ranges, r.names = r.all || ports.all, append(r.ranges, ports.ranges...), append(r.names, ports.names...)
}

// indexOrInsert returns the index stored for key. If there is none, it stores next and returns it with known set to
// false.
func indexOrInsert(m *map[string]int, key string, next int) (index int, known bool) {
	if *m == nil {
		*m = map[string]int{}
	}
	if index, known = (*m)[key]; !known {
		(*m)[key], index = next, next
	}
	return index, known
}

// addBlockPeers adds the peers of a rule that are ipBlocks or node selectors.
func (b *groupBuilder) addBlockPeers(peers []policy.Peer, ports portSpec) {
	b.dependsOnNodes = b.dependsOnNodes || slices.ContainsFunc(peers, func(p policy.Peer) bool { return p.Block != nil || p.Nodes != nil })
	r := b.compiler.peerRanges(peers, b.action)
	if len(r.ranges) == 0 {
		return
	}
	if ports.all {
		b.allPortsRanges = append(b.allPortsRanges, r)
		return
	}
	if len(ports.ranges) > 0 {
		at, known := indexOrInsert(&b.pendingBlockIndex, r.key, len(b.pendingBlocks))
		if !known {
			b.pendingBlocks = append(b.pendingBlocks, pendingBlockRule{keyedRanges: r})
		}
		b.pendingBlocks[at].ports = append(b.pendingBlocks[at].ports, ports.ranges...)
	}
	if len(ports.names) > 0 {
		b.namedPortBlocks = append(b.namedPortBlocks, namedPortBlock{r.ranges, newPortNameSet(ports.names)})
		for _, r := range r.ranges {
			b.setSuffixes[byFamily(r.from, ruleset.SetName4, ruleset.SetName6)] = struct{}{}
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

func (r podSelectorRule) selects(id *identity.Identity) bool {
	return slices.ContainsFunc(r.peerSets, func(s *peerSet) bool { _, ok := s.members[id]; return ok })
}

// rulesSelecting returns the indexes of the group's pod rules that select an identity. It iterates over the rules or
// over the identity's peer sets, whichever are fewer.
func (c *Compiler) rulesSelecting(x *ruleGroup, id *identity.Identity) []int {
	sets := c.peers.setsByIdentity[id]
	var out []int
	if len(x.podRules) <= len(sets) {
		for i, r := range x.podRules {
			if r.selects(id) {
				out = append(out, i)
			}
		}
		return out
	}
	for _, s := range sets {
		out = append(out, x.podRulesBySet[s]...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// identityElements returns the elements that an identity with the given number adds to a group's sets. The result is
// computed again to remove them, so it must not depend on state that changes in between.
func (c *Compiler) identityElements(x *ruleGroup, id *identity.Identity, number uint32) []groupElement {
	var elements []groupElement
	for _, i := range c.rulesSelecting(x, id) {
		r := x.podRules[i]
		if r.allPorts {
			return r.elements(number, nil)
		}
		elements = append(elements, r.elements(number, r.portNames.resolve(id))...)
	}
	return elements
}

// elements returns the rule's elements for an identity number, given the ports to which its named ports resolve.
func (r podSelectorRule) elements(number uint32, named []portRange) []groupElement {
	if r.allPorts {
		return []groupElement{{ruleset.SetAny, ruleset.ExactKey(ruleset.NumberPart(number))}}
	}
	var elements []groupElement
	if r.classSet != "" {
		elements = append(elements, groupElement{r.classSet, ruleset.ExactKey(ruleset.NumberPart(number))})
	}
	for _, p := range slices.Concat(r.singlePorts, named) {
		elements = append(elements, groupElement{ruleset.SetPort, ruleset.ExactKey(ruleset.NumberPart(number), ruleset.ProtocolPart(p.protocol), ruleset.PortPart(p.first, p.first))})
	}
	return elements
}

// namedPortElements returns the elements for the named ports of a pod whose IP is in one of the group's ipBlocks.
func (x *ruleGroup) namedPortElements(p podAddress) []groupElement {
	var elements []groupElement
	for _, b := range x.namedPortBlocks {
		if !rangesContain(b.ranges, p.addr) {
			continue
		}
		for _, n := range b.names.resolve(p.identity) {
			k := ruleset.ExactKey(ruleset.AddrPart(p.addr), ruleset.ProtocolPart(n.protocol), ruleset.PortPart(n.first, n.first))
			elements = append(elements, groupElement{byFamily(p.addr, ruleset.SetName4, ruleset.SetName6), k})
		}
	}
	return elements
}

// byFamily returns v4 if a is an IPv4 address, and v6 otherwise.
func byFamily[T any](a netip.Addr, v4, v6 T) T {
	if a.Is4() {
		return v4
	}
	return v6
}
