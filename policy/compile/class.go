package compile

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	maxBoxes    = 1024     // limit on IP ranges times port ranges that one class may expand to
	maxAllBoxes = 8 * 1024 // the same limit, summed over all classes of a rule group
)

// pendingClass collects the rules that have the same ports while a portClass is being built.
type grouping struct {
	class
	key   string // portsKey of ports
	ports []portRange
	all   []ranged // the IP ranges of the rules
	size  int      // number of IP ranges times number of port ranges
}

// buildLookups turns the collected rules into lists, port classes, and the rules that generate each identity's
// elements.
func (b *builder) finish() {
	groups := b.group()
	b.finishPods(groups)
	b.finishBlocks(groups)
	for _, g := range sorted(groups) {
		if g.pods == "" && len(g.all) == 0 {
			continue
		}
		g.open = g.ports
		g.nets = b.addresses(g.all)
		b.classes = append(b.classes, g.class)
	}
	b.content.nets = b.addresses(b.nets)
	if len(b.openings) > 0 {
		b.content.openings = b.ports(b.openings)
	}
}

// groupBlocksByPorts merges the IP ranges of rules that have the same ports. The result is keyed by portsKey.
func (b *builder) group() map[string]*grouping {
	groups := map[string]*grouping{}
	for _, r := range b.blocks {
		g := groupOf(groups, r.ports)
		g.all = append(g.all, r.ranged)
	}
	for _, g := range groups {
		g.all = []ranged{joined(g.all)}
		g.size = len(g.all[0].ranges) * len(g.ports)
	}
	return groups
}

func groupOf(groups map[string]*grouping, ports []portRange) *grouping {
	ports = mergePorts(slices.Clone(ports))
	key := portsKey(ports)
	if groups[key] == nil {
		groups[key] = &grouping{key: key, ports: ports}
	}
	return groups[key]
}

// portsKey encodes port ranges as a string, for use as a map key.
func portsKey(ports []portRange) string {
	b := make([]byte, 0, 5*len(ports))
	for _, p := range ports {
		b = append(b, p.protocol, byte(p.first>>8), byte(p.first), byte(p.last>>8), byte(p.last))
	}
	return string(b)
}

func sorted(groups map[string]*grouping) []*grouping {
	out := make([]*grouping, 0, len(groups))
	for _, g := range groups {
		out = append(out, g)
	}
	slices.SortFunc(out, func(a, b *grouping) int { return cmp.Or(cmp.Compare(a.size, b.size), cmp.Compare(a.key, b.key)) })
	return out
}

// buildPodLookups decides how each rule with pod selectors is looked up. A rule with a few single ports gets one
// element per identity and port, and any other rule with ports joins a port class.
func (b *builder) finishPods(groups map[string]*grouping) {
	b.bySet = map[*peerSet][]int{}
	for i, r := range b.pods {
		rule := peerRule{sets: r.sets, all: r.all, names: makeNames(r.names)}
		single, wide := singles(r.ranges)
		switch {
		case r.all:
			b.sets[ruleset.SetAny] = struct{}{}
		case len(wide) == 0 && len(single) <= few:
			rule.single = single
		default:
			g := groupOf(groups, r.ranges)
			g.pods = b.setOf(g)
			rule.class = g.pods
			b.sets[g.pods] = struct{}{}
		}
		if !r.all && len(rule.single)+len(rule.names) > 0 {
			b.sets[ruleset.SetPort] = struct{}{}
		}
		if b.action == policy.Deny && !r.all && len(rule.names) > 0 {
			g := groupOf(groups, allOf(rule.names))
			g.pods = b.setOf(g)
			rule.unknown = g.pods
			b.sets[g.pods] = struct{}{}
		}
		b.peers = append(b.peers, rule)
		for _, s := range r.sets {
			b.bySet[s] = append(b.bySet[s], i)
		}
	}
}

// classSetSuffix returns the name suffix of a class's identity set. It is unique within the rule group.
func (b *builder) setOf(g *grouping) string {
	if g.pods != "" {
		return g.pods
	}
	for n := 0; ; n++ {
		set := ruleset.SetAny + "." + b.compiler.hash(fmt.Sprintf("%d\n%s", n, g.key))
		if _, taken := b.sets[set]; !taken {
			return set
		}
	}
}

// expandSmallClasses moves the IP ranges of classes with few ranges and ports into lists keyed by IP, protocol and
// port, which need only one lookup.
func (b *builder) finishBlocks(groups map[string]*grouping) {
	var boxes []box
	var taken []*grouping
	for _, g := range sorted(groups) {
		if len(g.all) == 0 || len(g.ports) > few || g.size > maxBoxes || len(boxes)+g.size > maxAllBoxes {
			continue
		}
		for _, r := range g.all[0].ranges {
			for _, p := range g.ports {
				boxes = append(boxes, box{r, p})
			}
		}
		taken = append(taken, g)
	}
	cut, ok := disjoint(boxes)
	if !ok {
		return
	}
	for _, g := range taken {
		g.all = nil
	}
	keys := split(cut, func(x box) (netip.Addr, ruleset.Key) {
		return x.addr.from, ruleset.IntervalKey(x.addr.part(), ruleset.ProtocolPart(x.port.protocol), ruleset.PortPart(x.port.first, x.port.last))
	})
	b.content.blocks = families{b.list(ruleset.ListBlock4, keys[0]), b.list(ruleset.ListBlock6, keys[1])}
}

// unionRanges merges several lists of IP ranges into one.
func joined(all []ranged) ranged {
	if len(all) == 1 {
		return all[0]
	}
	var ranges []addrRange
	for _, r := range all {
		ranges = append(ranges, r.ranges...)
	}
	return makeRanged(ranges)
}

// addressLists returns the names of the IPv4 and IPv6 lists that hold the given ranges.
func (b *builder) addresses(all []ranged) families {
	r := joined(all)
	return b.remember("addresses "+r.key, func() families {
		keys := split(r.ranges, func(r addrRange) (netip.Addr, ruleset.Key) { return r.from, ruleset.IntervalKey(r.part()) })
		return families{b.list(ruleset.ListNet4, keys[0]), b.list(ruleset.ListNet6, keys[1])}
	})
}

// keysByFamily converts items to set keys, and returns the IPv4 keys at index 0 and the IPv6 keys at index 1.
func split[T any](of []T, key func(T) (netip.Addr, ruleset.Key)) (keys [2][]ruleset.Key) {
	for _, x := range of {
		a, k := key(x)
		i := byFamily(a, 0, 1)
		keys[i] = append(keys[i], k)
	}
	return keys
}

// portList returns the name of the list that holds the given port ranges.
func (b *builder) ports(ranges []portRange) string {
	ranges = mergePorts(slices.Clone(ranges))
	return b.remember("ports "+portsKey(ranges), func() families {
		var keys []ruleset.Key
		for _, p := range ranges {
			keys = append(keys, ruleset.IntervalKey(ruleset.PortPart(p.first, p.last), ruleset.ProtocolPart(p.protocol)))
		}
		return families{four: b.list(ruleset.ListPorts, keys)}
	}).four
}

// acquireList takes a reference to the list with the given keys for the rule group, and returns its name. It returns ""
// if there are no keys.
func (b *builder) list(kind string, keys []ruleset.Key) string {
	if len(keys) == 0 {
		return ""
	}
	name := b.compiler.useList(kind, keys, nil)
	b.lists = append(b.lists, name)
	return name
}
