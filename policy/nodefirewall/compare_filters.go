package nodefirewall

import (
	"cmp"
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/identity"
)

// compareFilters returns the changes between two filters of one node. It sets neither their nodes nor their objects.
func compareFilters(before, after Filter) (changes []Change) {
	indexFor := func(c Change) int {
		i := slices.IndexFunc(changes, func(known Change) bool {
			return known.Allowed == c.Allowed && known.OnlyToPods == c.OnlyToPods && slices.Equal(known.From, c.From)
		})
		if i < 0 {
			i, changes = len(changes), append(changes, c)
		}
		return i
	}
	// Ranges with the same rules have the same changes, which are computed once because a list of sources may be long.
	type rangeKind struct {
		rules                       string
		wasManagement, isManagement bool
	}
	indexesByKind := map[rangeKind][]int{}
	ranges := uniformPortRanges(before, after)
	for i, rules := range rulesByRange(ranges, slices.Concat(before.Firewalls, after.Firewalls)) {
		s := service{protocol: ranges[i].Protocol, port: ranges[i].First}
		kind := rangeKind{string(rules), before.isManagement(s), after.isManagement(s)}
		indexes, known := indexesByKind[kind]
		if !known {
			for _, c := range compareSources(before, after, s) {
				indexes = append(indexes, indexFor(c))
			}
			indexesByKind[kind] = indexes
		}
		for _, n := range indexes {
			changes[n].Ports = append(changes[n].Ports, ranges[i])
		}
	}
	for i := range changes {
		changes[i].Ports = mergePorts(changes[i].Ports)
	}
	return changes
}

// compareSources returns a change, without ports, for the clients that lose s and one for those that gain it. For a
// management port, connections to pods may need changes of their own.
func compareSources(before, after Filter, s service) (changes []Change) {
	lostAndGained := func(s service) [2][]netip.Prefix {
		oldSources, newSources := before.allowedSources(s), after.allowedSources(s)
		if slices.Equal(oldSources, newSources) {
			return [2][]netip.Prefix{}
		}
		was, is := ipSet(oldSources), ipSet(newSources)
		return [2][]netip.Prefix{subtract(was, is), subtract(is, was)}
	}
	toNode := lostAndGained(s)
	toPods := toNode
	if before.isManagement(s) || after.isManagement(s) {
		toPods = lostAndGained(service{s.protocol, s.port, true})
	}
	for i, allowed := range []bool{false, true} {
		if changes = append(changes, Change{Allowed: allowed, From: toNode[i]}); !slices.Equal(toNode[i], toPods[i]) {
			changes = append(changes, Change{Allowed: allowed, From: toPods[i], OnlyToPods: true})
		}
	}
	return slices.DeleteFunc(changes, func(c Change) bool { return len(c.From) == 0 })
}

// uniformPortRanges divides all ports into sorted ranges within which no filter makes a distinction.
func uniformPortRanges(filters ...Filter) []PortRange {
	var mentioned []PortRange
	for _, f := range filters {
		mentioned = append(mentioned, singlePorts(identity.TCP, f.ManagementPorts())...)
		for _, o := range f.Firewalls {
			for _, r := range o.Rules {
				mentioned = append(mentioned, r.Ports...)
			}
		}
	}
	all := []PortRange{{}}
	for _, protocol := range portProtocols() {
		starts := []int{0, math.MaxUint16 + 1}
		for _, r := range mentioned {
			if r.Protocol == protocol {
				starts = append(starts, int(r.First), int(r.Last)+1)
			}
		}
		starts = sortedSet(starts)
		for i, next := range starts[1:] {
			all = append(all, PortRange{protocol, uint16(starts[i]), uint16(next - 1)})
		}
	}
	return all
}

// rulesByRange returns, for each result of uniformPortRanges, the encoded numbers of the rules that list its ports.
func rulesByRange(ranges []PortRange, objects []NodeFirewall) [][]byte {
	out, number := make([][]byte, len(ranges)), uint64(0)
	for _, o := range objects {
		for _, r := range o.Rules {
			for _, ports := range mergePorts(r.Ports) {
				i, _ := slices.BinarySearchFunc(ranges, ports, compareStarts)
				for ; i < len(ranges) && ranges[i].Protocol == ports.Protocol && ranges[i].First <= ports.Last; i++ {
					out[i] = binary.AppendUvarint(out[i], number)
				}
			}
			number++
		}
	}
	return out
}

func compareStarts(a, b PortRange) int {
	return cmp.Or(cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First))
}

// overlap reports whether two sorted lists of disjoint ranges share a port.
func overlap(a, b []PortRange) bool {
	for len(a) > 0 && len(b) > 0 {
		if compareStarts(a[0], b[0]) > 0 {
			a, b = b, a
		}
		if a[0].Protocol == b[0].Protocol && a[0].Last >= b[0].First {
			return true
		}
		a = a[1:]
	}
	return false
}

func subtract(a, b *netipx.IPSet) []netip.Prefix {
	var rest netipx.IPSetBuilder
	rest.AddSet(a)
	rest.RemoveSet(b)
	set, _ := rest.IPSet() // operations on sets cannot fail
	return set.Prefixes()
}
