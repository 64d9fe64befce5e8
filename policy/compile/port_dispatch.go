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
	maxSequentialClasses = 4    // up to this many port classes are checked one by one; more use a portDispatch
	maxDispatchRules     = 4096 // limit on the total rules in a group's port dispatch chains
	// maxOverlapWork limits the work spent on splitting overlapping port ranges. Work is counted as the number of
	// classes that cover each resulting segment, summed over all segments.
	maxOverlapWork = 1 << 16
)

// portDispatch is a verdict map from a packet's port to a chain that checks only the port classes (groups of rules with
// the same ports) containing that port. It is used when a rule group has many classes, so that the cost per packet does
// not grow with the number of policies.
type portDispatch struct {
	mapName          string // name of the verdict map
	untrackedMapName string // name of the map for untracked packets; empty if not needed
	chains           []ruleset.Chain
}

// portSegment is a range of ports that all belong to the same classes.
type portSegment struct {
	portRange
	classes []int // sorted indexes of the port classes that contain the segment
}

// segmentPorts splits the ports of all classes wherever a class's range starts or ends. It returns false if the work
// exceeds maxOverlapWork.
func segmentPorts(classes []portClass) ([]portSegment, bool) {
	type boundary struct {
		protocol   uint8
		port       int // first port of the range or, if isEnd, the first port after it
		classIndex int
		isEnd      bool
	}
	var boundaries []boundary
	for i, c := range classes {
		for _, p := range c.portRanges {
			boundaries = append(boundaries,
				boundary{protocol: p.protocol, port: int(p.first), classIndex: i},
				boundary{protocol: p.protocol, port: int(p.last) + 1, classIndex: i, isEnd: true})
		}
	}
	slices.SortFunc(boundaries, func(a, b boundary) int {
		return cmp.Or(cmp.Compare(a.protocol, b.protocol), cmp.Compare(a.port, b.port))
	})
	var out []portSegment
	var open []int
	work := 0
	for i, b := range boundaries {
		index, _ := slices.BinarySearch(open, b.classIndex)
		if b.isEnd {
			open = slices.Delete(open, index, index+1)
		} else {
			open = slices.Insert(open, index, b.classIndex)
		}
		if i+1 == len(boundaries) || len(open) == 0 || boundaries[i+1].protocol == b.protocol && boundaries[i+1].port == b.port {
			continue
		}
		if work += len(open); work > maxOverlapWork {
			return nil, false
		}
		out = append(out, portSegment{portRange{b.protocol, uint16(b.port), uint16(boundaries[i+1].port - 1)}, slices.Clone(open)})
	}
	return out, true
}

// buildClassLookups builds a portDispatch if the group has many classes. Otherwise, or if that fails, it builds a port
// list for each class.
func (b *groupBuilder) buildClassLookups() {
	if len(b.portClasses) > maxSequentialClasses {
		b.dispatch = b.buildPortDispatch()
	}
	if b.dispatch == nil {
		for i, c := range b.portClasses {
			b.portClasses[i].portListName = b.acquirePortList(c.portRanges)
		}
	}
}

// buildPortDispatch returns the group's portDispatch, or nil if that would need too many rules. It also returns nil for
// a group with the Pass action: Pass compiles to a return verdict, which must leave the tier's policy chain, but would
// leave only the dispatch chain.
func (b *groupBuilder) buildPortDispatch() *portDispatch {
	segments, ok := segmentPorts(b.portClasses)
	if !ok || b.action == policy.Pass {
		return nil
	}
	w := &portDispatch{}
	names, rules := map[string]string{}, 0
	var keys []ruleset.Key
	var values []ruleset.Value
	for _, segment := range segments {
		which := fmt.Sprint(segment.classes)
		if names[which] == "" {
			c := b.buildDispatchChain(segment.classes, w.chains)
			if rules += len(c.Rules); rules > maxDispatchRules {
				return nil
			}
			w.chains, names[which] = append(w.chains, c), c.Name
		}
		keys = append(keys, ruleset.IntervalKey(ruleset.PortPart(segment.first, segment.last), ruleset.ProtocolPart(segment.protocol)))
		values = append(values, ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: names[which]}})
	}
	w.mapName = b.compiler.lists.acquire(ruleset.ListPortDispatch, keys, values)
	b.acquiredLists = append(b.acquiredLists, w.mapName)
	if b.chain.hasUntrackedVariant() {
		w.addUntrackedVariant(b, keys, values)
	}
	return w
}

// buildDispatchChain returns the chain that checks the peers of the given port classes. The chain is named after a hash
// of its rules, which is rehashed if a chain in existing already has that name.
func (b *groupBuilder) buildDispatchChain(classes []int, existing []ruleset.Chain) ruleset.Chain {
	var c ruleset.Chain
	var text strings.Builder
	peer4, peer6 := b.chain.peerIPFields()
	for _, i := range classes {
		for _, peer := range b.portClasses[i].peerLookups(b.setNamePrefix, peer4, peer6) {
			c.Rules = append(c.Rules, b.actionRule(peer))
		}
	}
	for _, r := range c.Rules {
		fmt.Fprintln(&text, r)
	}
	for n := 0; c.Name == "" || slices.ContainsFunc(existing, func(o ruleset.Chain) bool { return o.Name == c.Name }); n++ {
		c.Name = b.setNamePrefix + "_to_" + b.compiler.hash(fmt.Sprintf("%d\n%s", n, text.String()))
	}
	return c
}
