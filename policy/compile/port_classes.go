package compile

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	maxExpandedElementsPerClass = 1024 // most (IP range, port) elements that one portClass may expand to
	// most (IP range, port) elements for all port classes of a rule group together
	maxExpandedElementsPerGroup = 8 * 1024
)

// pendingClass is a portClass under construction. It collects the peers of all rules that have the same ports.
type pendingClass struct {
	portClass
	key          string // the ports, encoded by portsKey
	ports        []portRange
	addrRanges   []keyedRanges // the IP ranges of the rules
	expandedSize int           // number of IP ranges times number of ports
}

// buildLookups converts the rules that addRule collected into the group's lookup structures: shared IP and port lists,
// port classes, and the pod selector rules from which each identity's set elements are generated.
func (b *groupBuilder) buildLookups() {
	groups := b.groupBlocksByPorts()
	b.buildPodLookups(groups)
	b.expandSmallClasses(groups)
	for _, g := range classesByExpandedSize(groups) {
		if g.identitySetSuffix == "" && len(g.addrRanges) == 0 {
			continue
		}
		g.portRanges = g.ports
		g.classAddrLists = b.acquireAddressLists(g.addrRanges)
		b.portClasses = append(b.portClasses, g.portClass)
	}
	b.ruleGroup.addrLists = b.acquireAddressLists(b.ipRangesWithAllPorts)
	if len(b.portsForAnyPeer) > 0 {
		b.ruleGroup.anyPeerPortList = b.acquirePortList(b.portsForAnyPeer)
	}
}

// groupBlocksByPorts merges the IP ranges of rules that have the same ports. The result is keyed by portsKey.
func (b *groupBuilder) groupBlocksByPorts() map[string]*pendingClass {
	groups := map[string]*pendingClass{}
	for _, r := range b.pendingIPBlockRules {
		g := findOrAddClass(groups, r.ports)
		g.addrRanges = append(g.addrRanges, r.keyedRanges)
	}
	for _, g := range groups {
		g.addrRanges = []keyedRanges{unionRanges(g.addrRanges)}
		g.expandedSize = len(g.addrRanges[0].ranges) * countPorts(g.ports)
	}
	return groups
}

func findOrAddClass(groups map[string]*pendingClass, ports []portRange) *pendingClass {
	ports = mergePorts(slices.Clone(ports))
	key := portsKey(ports)
	if groups[key] == nil {
		groups[key] = &pendingClass{key: key, ports: ports}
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

func classesByExpandedSize(groups map[string]*pendingClass) []*pendingClass {
	return slices.SortedFunc(maps.Values(groups), func(a, b *pendingClass) int {
		return cmp.Or(cmp.Compare(a.expandedSize, b.expandedSize), cmp.Compare(a.key, b.key))
	})
}

// buildPodLookups decides how each rule with pod selectors is matched. A rule with at most maxExpandedPorts single
// ports gets one set element per identity and port. A rule with more ports, or with port ranges, joins the portClass
// for its ports, which matches port and identity in two separate lookups.
func (b *groupBuilder) buildPodLookups(groups map[string]*pendingClass) {
	b.podRulesBySet = map[*peerSet][]int{}
	for i, r := range b.pendingPodRules {
		rule := podSelectorRule{peerSets: r.peerSets, allPorts: r.all, portNames: newPortNameSet(r.names)}
		single, wide := splitSinglePorts(r.ranges)
		switch {
		case r.all:
			b.setSuffixes[ruleset.SuffixAnyPort] = struct{}{}
		case len(wide) == 0 && len(single) <= maxExpandedPorts:
			rule.singlePorts = single
		default:
			g := findOrAddClass(groups, r.ranges)
			g.identitySetSuffix = b.classSetSuffix(g)
			rule.classSetSuffix = g.identitySetSuffix
			b.setSuffixes[g.identitySetSuffix] = struct{}{}
		}
		if !r.all && len(rule.singlePorts)+len(rule.portNames) > 0 {
			b.setSuffixes[ruleset.SuffixPort] = struct{}{}
		}
		if b.action == policy.Deny && !r.all && len(rule.portNames) > 0 {
			g := findOrAddClass(groups, allPortsOfProtocols(rule.portNames))
			g.identitySetSuffix = b.classSetSuffix(g)
			rule.unknownPodSetSuffix = g.identitySetSuffix
			b.setSuffixes[g.identitySetSuffix] = struct{}{}
		}
		b.podRules = append(b.podRules, rule)
		for _, s := range r.peerSets {
			b.podRulesBySet[s] = append(b.podRulesBySet[s], i)
		}
	}
}

// classSetSuffix returns the name suffix of a class's identity set. It is unique within the rule group.
func (b *groupBuilder) classSetSuffix(g *pendingClass) string {
	if g.identitySetSuffix != "" {
		return g.identitySetSuffix
	}
	for n := 0; ; n++ {
		set := ruleset.SuffixAnyPort + "." + b.compiler.hash(fmt.Sprintf("%d\n%s", n, g.key))
		if _, taken := b.setSuffixes[set]; !taken {
			return set
		}
	}
}

// expandSmallClasses speeds up port classes with few IP ranges and ports: it moves every combination of their ranges
// and ports into lists keyed by (IP, protocol, port), which need one lookup instead of two. Each element has a single
// port, for the reason given at ruleset.ListBlock4.
func (b *groupBuilder) expandSmallClasses(groups map[string]*pendingClass) {
	rangesByPort, total := map[portRange][]addrRange{}, 0
	for _, g := range classesByExpandedSize(groups) {
		if len(g.addrRanges) == 0 || countPorts(g.ports) > maxExpandedPorts || g.expandedSize > maxExpandedElementsPerClass || total+g.expandedSize > maxExpandedElementsPerGroup {
			continue
		}
		for _, p := range g.ports {
			for n := int(p.first); n <= int(p.last); n++ {
				port := portRange{p.protocol, uint16(n), uint16(n)}
				rangesByPort[port] = append(rangesByPort[port], g.addrRanges[0].ranges...)
			}
		}
		total += g.expandedSize
		g.addrRanges = nil
	}
	var keys [2][]ruleset.Key
	for _, p := range slices.SortedFunc(maps.Keys(rangesByPort), comparePorts) {
		for _, r := range mergeRanges(rangesByPort[p]) {
			i := byFamily(r.from, 0, 1)
			keys[i] = append(keys[i], ruleset.IntervalKey(r.keyPart(), ruleset.ProtocolPart(p.protocol), ruleset.PortPart(p.first, p.last)))
		}
	}
	b.ruleGroup.addrPortLists = familyListNames{b.acquireList(ruleset.ListBlock4, keys[0]), b.acquireList(ruleset.ListBlock6, keys[1])}
}

// countPorts returns the number of ports in disjoint ranges.
func countPorts(ranges []portRange) (n int) {
	for _, p := range ranges {
		n += int(p.last-p.first) + 1
	}
	return n
}

// unionRanges merges several lists of IP ranges into one.
func unionRanges(all []keyedRanges) keyedRanges {
	if len(all) == 1 {
		return all[0]
	}
	var ranges []addrRange
	for _, r := range all {
		ranges = append(ranges, r.ranges...)
	}
	return newKeyedRanges(ranges)
}

// acquireAddressLists takes references to the IPv4 and IPv6 lists that hold the given ranges, and returns their names.
func (b *groupBuilder) acquireAddressLists(all []keyedRanges) familyListNames {
	r := unionRanges(all)
	return b.acquireCachedLists("addresses "+r.key, func() familyListNames {
		keys := keysByFamily(r.ranges, func(r addrRange) (netip.Addr, ruleset.Key) { return r.from, ruleset.IntervalKey(r.keyPart()) })
		return familyListNames{b.acquireList(ruleset.ListNet4, keys[0]), b.acquireList(ruleset.ListNet6, keys[1])}
	})
}

// keysByFamily converts items to set keys, and returns the IPv4 keys at index 0 and the IPv6 keys at index 1.
func keysByFamily[T any](items []T, key func(T) (netip.Addr, ruleset.Key)) (keys [2][]ruleset.Key) {
	for _, x := range items {
		a, k := key(x)
		i := byFamily(a, 0, 1)
		keys[i] = append(keys[i], k)
	}
	return keys
}

// acquirePortList takes a reference to the list that holds the given port ranges, and returns its name.
func (b *groupBuilder) acquirePortList(ranges []portRange) string {
	ranges = mergePorts(slices.Clone(ranges))
	return b.acquireCachedLists("ports "+portsKey(ranges), func() familyListNames {
		var keys []ruleset.Key
		for _, p := range ranges {
			keys = append(keys, ruleset.IntervalKey(ruleset.PortPart(p.first, p.last), ruleset.ProtocolPart(p.protocol)))
		}
		return familyListNames{ipv4: b.acquireList(ruleset.ListPorts, keys)}
	}).ipv4
}

// acquireList returns the name of the shared, reference-counted nftables set that contains exactly keys, or "" if keys
// is empty. It increments the set's reference count, and records the name in b.acquiredLists so that the reference can
// be released later.
func (b *groupBuilder) acquireList(kind string, keys []ruleset.Key) string {
	if len(keys) == 0 {
		return ""
	}
	name := b.compiler.lists.acquire(kind, keys, nil)
	b.acquiredLists = append(b.acquiredLists, name)
	return name
}
