package compile

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// groupCompiler compiles each ruleRun (consecutive policy rules with the same action) into a ruleGroup. It acquires the
// shared peer sets and lists that the group refers to. The group's own sets are filled later, by setFiller.
type groupCompiler struct {
	identities *identity.Table
	peers      *peerIndex
	lists      *listPool
	network    *networkWriter
	dns        *policy.ClusterDNS // replaced, but never modified
	hash       nameHashFunc
	cache      ruleCache // reset after each recompute, because it names lists that the recompute may have deleted
}

// buildGroup compiles consecutive rules with the same action into a ruleGroup, and registers ch as a user of the peer
// sets that the rules select.
func (c *groupCompiler) buildGroup(ch *policyChain, g ruleRun) *ruleGroup {
	b := groupBuilder{compiler: c, chain: ch, ruleGroup: ruleGroup{action: g.action, acceptChain: ch.acceptChainName(), setSuffixes: map[string]struct{}{}}}
	for _, r := range g.rules {
		b.addRule(r.policy, r.rule)
		if n := len(b.policies); n == 0 || b.policies[n-1] != r.policy.Key() {
			b.policies = append(b.policies, r.policy.Key())
		}
	}
	b.denyChain = ch.newDenyChain(b.action, b.policies, c.hash)
	if b.matchesAll {
		for _, r := range b.pendingPodRules {
			c.peers.releaseAll(r.peerSets, ch)
		}
		for _, name := range b.acquiredLists {
			c.lists.release(name)
		}
		return &ruleGroup{action: g.action, acceptChain: b.acceptChain, policies: b.policies, matchesAll: true, denyChain: b.denyChain}
	}
	b.buildLookups()
	b.setNamePrefix = ch.name
	if ch.tier != policy.NetworkPolicy {
		b.canonicalRuleText = g.canonicalText(b.namedPortBlocks)
		b.setNamePrefix = ch.groupSetPrefix(g.action, b.canonicalRuleText, c.hash)
	}
	b.buildClassLookups()
	if ch.hasUntrackedVariant() {
		b.nodeDNS = b.acquireNodeDNSLists(g)
	}
	return &b.ruleGroup
}

// releaseGroup drops the references to peer sets and lists that buildGroup took.
func (c *groupCompiler) releaseGroup(ch *policyChain, x *ruleGroup) {
	for _, name := range x.acquiredLists {
		c.lists.release(name)
	}
	for _, r := range x.podRules {
		c.peers.releaseAll(r.peerSets, ch)
	}
}

// groupSetPrefix returns the name prefix for the sets of a rule group, which contains a hash of text, the group's
// canonical description. On a hash collision with another group of the chain, it hashes again with a counter.
func (ch *policyChain) groupSetPrefix(a policy.Action, text string, hash nameHashFunc) string {
	for n := 0; ; n++ {
		prefix := ruleset.GroupSetPrefix(ch.name, a, hash(fmt.Sprintf("%d\n%s", n, text)))
		if !slices.ContainsFunc(ch.groups, func(x *ruleGroup) bool { return x.setNamePrefix == prefix && x.canonicalRuleText != text }) {
			return prefix
		}
	}
}

// groupBuilder compiles rules into a ruleGroup. It first merges rules with the same peers, and then rules with the same
// ports.
type groupBuilder struct {
	ruleGroup
	compiler             *groupCompiler
	chain                *policyChain
	pendingPodRules      []pendingPodRule
	pendingPodIndex      map[string]int // index into pendingPodRules, keyed by the joined names of the rule's peer sets
	ipRangesWithAllPorts []keyedRanges
	pendingIPBlockRules  []pendingIPBlockRule
	pendingIPBlockIndex  map[string]int // index into pendingIPBlockRules, keyed by the encoded IP ranges of the rule
	portsForAnyPeer      []portRange
}

// pendingPodRule collects the ports of all rules that select the same pods.
type pendingPodRule struct {
	peerSets []*peerSet
	portSpec
}

// pendingIPBlockRule collects the ports of all rules that match the same IP ranges.
type pendingIPBlockRule struct {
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
		b.portsForAnyPeer = append(b.portsForAnyPeer, ports.ranges...)
		if len(ports.names) > 0 {
			everyone := policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}
			b.addPodPeers(p, []policy.Peer{everyone}, onlyNamedPorts(ports))
		}
	default:
		b.addPodPeers(p, r.Peers, ports)
		b.addIPRangePeers(r.Peers, ports)
		b.addAPIServerPeer(r, ports)
		b.addDomainPeers(r.Peers, ports)
	}
}

func onlyNamedPorts(p portSpec) portSpec { return portSpec{names: p.names} }

// addPodPeers adds the peers of a rule that select pods.
func (b *groupBuilder) addPodPeers(p policy.Policy, peers []policy.Peer, ports portSpec) {
	var sets []*peerSet
	for _, peer := range peers {
		if peer.SelectsPods() {
			sets = append(sets, b.compiler.peers.acquire(b.chain.subjectNamespace(p), peer, b.chain, b.compiler.identities))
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
	at, known := indexOrInsert(&b.pendingPodIndex, strings.Join(slices.Compact(names), "\n\n"), len(b.pendingPodRules))
	if !known {
		b.pendingPodRules = append(b.pendingPodRules, pendingPodRule{peerSets: sets})
	} else {
		b.compiler.peers.releaseAll(sets, b.chain)
	}
	r := &b.pendingPodRules[at].portSpec
	r.all = r.all || ports.all
	r.ranges = append(r.ranges, ports.ranges...)
	r.names = append(r.names, ports.names...)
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

// addIPRangePeers adds the peers of a rule that are ipBlocks or node selectors.
func (b *groupBuilder) addIPRangePeers(peers []policy.Peer, ports portSpec) {
	b.dependsOnNodes = b.dependsOnNodes || slices.ContainsFunc(peers, func(p policy.Peer) bool { return p.Block != nil || p.Nodes != nil })
	b.addIPRanges(b.compiler.peerRanges(peers, b.action), ports)
}

// addIPRanges adds a rule that matches the given ports in the IP ranges r.
func (b *groupBuilder) addIPRanges(r keyedRanges, ports portSpec) {
	if len(r.ranges) == 0 {
		return
	}
	if ports.all {
		b.ipRangesWithAllPorts = append(b.ipRangesWithAllPorts, r)
		return
	}
	if len(ports.ranges) > 0 {
		at, known := indexOrInsert(&b.pendingIPBlockIndex, r.key, len(b.pendingIPBlockRules))
		if !known {
			b.pendingIPBlockRules = append(b.pendingIPBlockRules, pendingIPBlockRule{keyedRanges: r})
		}
		b.pendingIPBlockRules[at].ports = append(b.pendingIPBlockRules[at].ports, ports.ranges...)
	}
	if len(ports.names) > 0 {
		b.namedPortBlocks = append(b.namedPortBlocks, namedPortBlock{r.ranges, newPortNameSet(ports.names)})
		for _, r := range r.ranges {
			b.setSuffixes[byFamily(r.from, ruleset.SuffixNamedPort4, ruleset.SuffixNamedPort6)] = struct{}{}
		}
	}
}
