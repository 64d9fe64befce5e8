package compile

import "github.com/kithnet/kith/policy"

// ruleCache caches the IP ranges and lists derived from policy rules, for the duration of one recompute. Without it,
// they would be derived again for each chain that contains the policy, which can be once per local pod.
type ruleCache struct {
	ranges map[peerSliceID]keyedRanges
	lists  map[string]familyListNames // list names, keyed by their contents
}

// peerSliceID identifies a rule's peers by the address and length of their slice, which is never modified.
type peerSliceID struct {
	first  *policy.Peer
	length int
}

// keyedRanges holds sorted, disjoint IP ranges, and their encoding as a map key (see rangesKey).
type keyedRanges struct {
	ranges []addrRange
	key    string
}

func newRuleCache() ruleCache {
	return ruleCache{map[peerSliceID]keyedRanges{}, map[string]familyListNames{}}
}

func newKeyedRanges(ranges []addrRange) keyedRanges {
	ranges = mergeRanges(ranges)
	return keyedRanges{ranges, rangesKey(ranges)}
}

// acquireCachedLists returns the names of the IPv4 and IPv6 lists cached under key, and takes a reference to each list.
// On a cache miss it calls build, which must take those references.
func (b *groupBuilder) acquireCachedLists(key string, build func() familyListNames) familyListNames {
	known, ok := b.compiler.cache.lists[key]
	if !ok {
		known = build()
		b.compiler.cache.lists[key] = known
		return known
	}
	for _, name := range []string{known.ipv4, known.ipv6} {
		if name != "" {
			b.compiler.lists.byName[name].refCount++
			b.acquiredLists = append(b.acquiredLists, name)
		}
	}
	return known
}

// peerRanges returns the IP ranges of a rule's ipBlock and node peers. The rule's action decides which of a node's IPs
// are included; see [policy.Node.IPsForAction].
func (c *groupCompiler) peerRanges(peers []policy.Peer, action policy.Action) keyedRanges {
	if len(peers) == 0 {
		return keyedRanges{}
	}
	at := peerSliceID{&peers[0], len(peers)}
	if known, ok := c.cache.ranges[at]; ok {
		return known
	}
	var blocks, nodes []addrRange
	for _, peer := range peers {
		switch {
		case peer.Block != nil:
			blocks = append(blocks, ipBlockRanges(*peer.Block)...)
		case peer.Nodes != nil:
			nodes = append(nodes, nodeRanges(peer, action, c.network.current.Nodes)...)
		}
	}
	if len(blocks) > 0 {
		blocks = alignMeshIPs(mergeRanges(blocks), action, c.network.current.Nodes)
	}
	r := newKeyedRanges(append(blocks, nodes...))
	c.cache.ranges[at] = r
	return r
}
