package compile

import "github.com/kithnet/kith/policy"

// ruleCache caches results derived from policy rules for the duration of one recompute. One policy can be part of as
// many chains as the node has pods.
type memo struct {
	ranges map[peersOf]ranged
	lists  map[string]families // list names, keyed by their contents
}

// peerSliceID identifies a rule's peers by the address and length of their slice, which is never modified.
type peersOf struct {
	first  *policy.Peer
	length int
}

// keyedRanges holds sorted, disjoint IP ranges and their rangesKey.
type ranged struct {
	ranges []addrRange
	key    string
}

func newMemo() memo { return memo{map[peersOf]ranged{}, map[string]families{}} }

// peerRanges returns the IP ranges of a rule's ipBlock and node peers. Which of a node's IPs count depends on the
// rule's action.
func (c *Compiler) ranged(peers []policy.Peer, by policy.Action) ranged {
	if len(peers) == 0 {
		return ranged{}
	}
	at := peersOf{&peers[0], len(peers)}
	if known, ok := c.dirty.memo.ranges[at]; ok {
		return known
	}
	var blocks, nodes []addrRange
	for _, peer := range peers {
		switch {
		case peer.Block != nil:
			blocks = append(blocks, blockRanges(*peer.Block)...)
		case peer.Nodes != nil:
			nodes = append(nodes, nodeRanges(peer, by, c.network.Nodes)...)
		}
	}
	if len(blocks) > 0 {
		blocks = withNodes(mergeRanges(blocks), by, c.network.Nodes)
	}
	r := makeRanged(append(blocks, nodes...))
	c.dirty.memo.ranges[at] = r
	return r
}

func makeRanged(ranges []addrRange) ranged {
	ranges = mergeRanges(ranges)
	return ranged{ranges, rangesKey(ranges)}
}

// cachedLists takes a reference to the lists cached under key. On a cache miss it calls build, which takes the
// references itself.
func (b *builder) remember(key string, make func() families) families {
	known, ok := b.compiler.dirty.memo.lists[key]
	if !ok {
		known = make()
		b.compiler.dirty.memo.lists[key] = known
		return known
	}
	for _, name := range []string{known.four, known.six} {
		if name != "" {
			b.compiler.lists[name].users++
			b.lists = append(b.lists, name)
		}
	}
	return known
}
