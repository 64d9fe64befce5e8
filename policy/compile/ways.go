package compile

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	maxClasses = 4    // with more port classes than this, a verdict map selects them by port
	maxWays    = 4096 // limit on the total rules in a group's port dispatch chains
)

// portDispatch is a verdict map from a packet's port to a chain that checks only the port classes containing that port.
// It is used when a rule group has many classes, so that the cost per packet does not grow with the number of policies.
type ways struct {
	ports     string // name of the verdict map
	untracked string // name of the map for untracked packets; empty if not needed
	chains    []ruleset.Chain
}

// portSegment is a range of ports that all belong to the same classes.
type portCut struct {
	portRange
	classes []int // sorted indexes of the classes
}

// segmentPorts splits the ports of all classes wherever a class's range starts or ends. It returns false if the work
// exceeds maxOverlap.
func cutPorts(classes []class) ([]portCut, bool) {
	type bound struct {
		protocol uint8
		at       int // first port of the range or, if isEnd, the first port after it
		class    int
		ends     bool
	}
	var bounds []bound
	for i, c := range classes {
		for _, p := range c.open {
			bounds = append(bounds, bound{p.protocol, int(p.first), i, false}, bound{p.protocol, int(p.last) + 1, i, true})
		}
	}
	slices.SortFunc(bounds, func(a, b bound) int { return cmp.Or(cmp.Compare(a.protocol, b.protocol), cmp.Compare(a.at, b.at)) })
	var out []portCut
	var open []int
	work := 0
	for i, b := range bounds {
		place, _ := slices.BinarySearch(open, b.class)
		if b.ends {
			open = slices.Delete(open, place, place+1)
		} else {
			open = slices.Insert(open, place, b.class)
		}
		if i+1 == len(bounds) || len(open) == 0 || bounds[i+1].protocol == b.protocol && bounds[i+1].at == b.at {
			continue
		}
		if work += len(open); work > maxOverlap {
			return nil, false
		}
		out = append(out, portCut{portRange{b.protocol, uint16(b.at), uint16(bounds[i+1].at - 1)}, slices.Clone(open)})
	}
	return out, true
}

// buildClassLookups builds a portDispatch if the group has many classes. Otherwise, or if that fails, it builds a port
// list for each class.
func (b *builder) finishClasses() {
	if len(b.classes) > maxClasses {
		b.ways = b.makeWays()
	}
	if b.ways == nil {
		for i, c := range b.classes {
			b.classes[i].ports = b.ports(c.open)
		}
	}
}

// buildPortDispatch returns the group's portDispatch, or nil if that would need too many rules. It also returns nil for
// a Pass group, whose return verdict would leave only the dispatch chain, not the tier's chain.
func (b *builder) makeWays() *ways {
	cuts, ok := cutPorts(b.classes)
	if !ok || b.action == policy.Pass {
		return nil
	}
	w := &ways{}
	names, rules := map[string]string{}, 0
	var keys []ruleset.Key
	var values []ruleset.Value
	for _, cut := range cuts {
		which := fmt.Sprint(cut.classes)
		if names[which] == "" {
			c := b.way(cut.classes, w.chains)
			if rules += len(c.Rules); rules > maxWays {
				return nil
			}
			w.chains, names[which] = append(w.chains, c), c.Name
		}
		keys = append(keys, ruleset.IntervalKey(ruleset.PortPart(cut.first, cut.last), ruleset.ProtocolPart(cut.protocol)))
		values = append(values, ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: names[which]}})
	}
	w.ports = b.compiler.useList(ruleset.ListWays, keys, values)
	b.lists = append(b.lists, w.ports)
	if b.chain.meetsNode() {
		w.makeUntracked(b, keys, values)
	}
	return w
}

// buildDispatchChain returns the chain that checks the peers of the given classes. Its name contains a hash of its
// rules, and differs from the names of others.
func (b *builder) way(classes []int, others []ruleset.Chain) ruleset.Chain {
	var c ruleset.Chain
	var text strings.Builder
	other4, other6 := b.chain.others()
	for _, i := range classes {
		for _, peer := range b.classes[i].peers(b.prefix, other4, other6) {
			c.Rules = append(c.Rules, b.act(peer))
		}
	}
	for _, r := range c.Rules {
		fmt.Fprintln(&text, r)
	}
	for n := 0; c.Name == "" || slices.ContainsFunc(others, func(o ruleset.Chain) bool { return o.Name == c.Name }); n++ {
		c.Name = b.prefix + "_to_" + b.compiler.hash(fmt.Sprintf("%d\n%s", n, text.String()))
	}
	return c
}
