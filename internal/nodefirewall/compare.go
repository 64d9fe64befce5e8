package nodefirewall

import (
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
)

// Change is a set of connections whose verdict differs between two versions of the objects.
type Change struct {
	Nodes   string // describes the nodes by their labels
	Allowed bool   // the new verdict
	From    []netip.Prefix
	// Ports are the affected ports. A range with the protocol 0 represents all protocols without ports.
	Ports []PortRange
	// OnlyToPods limits Ports, which are management ports, to connections that the node forwards to a pod.
	OnlyToPods    bool
	Before, After []string // the objects that select the nodes
}

// maxLabelSets limits the combinations of Node labels that Compare examines.
const maxLabelSets = 1 << 14

// Compare returns the changes for every node that could exist. It ignores the protocols and ports that are always open.
// It returns false if the selectors are too complex.
func Compare(before, after []Object, n Network, now time.Time) (changes []Change, complete bool) {
	all := slices.Concat(before, after)
	labelSets, complete := distinctLabelSets(all)
	filterFor := func(objects []Object, nodeLabels labels.Set) Filter {
		return Enforced(Select(objects, nodeLabels), n, now)
	}
	seen := map[string]bool{}
	for _, nodeLabels := range labelSets {
		if nodes := describeNodes(all, nodeLabels); !seen[nodes] {
			seen[nodes] = true
			changes = append(changes, compareFilters(nodes, filterFor(before, nodeLabels), filterFor(after, nodeLabels))...)
		}
	}
	return changes, complete
}

// distinctLabelSets returns each combination of labels that the selectors can distinguish.
func distinctLabelSets(all []Object) (sets []labels.Set, complete bool) {
	const otherValue = "?" // not a valid label value, so no selector lists it
	values := map[string][]string{}
	for _, o := range all {
		requirements, _ := o.Selector.Requirements()
		for _, r := range requirements {
			values[r.Key()] = sortedSet(slices.Concat(values[r.Key()], r.ValuesUnsorted(), []string{otherValue}))
		}
	}
	sets = []labels.Set{{}}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if len(sets)*(len(values[key])+1) > maxLabelSets {
			return sets, false
		}
		for _, without := range sets {
			for _, value := range values[key] {
				sets = append(sets, labels.Merge(without, labels.Set{key: value}))
			}
		}
	}
	return sets, true
}

// describeNodes describes the nodes that match the same selectors as nodeLabels.
func describeNodes(all []Object, nodeLabels labels.Set) string {
	var matching, others []string
	for _, o := range all {
		if !o.Selector.Matches(nodeLabels) {
			others = append(others, o.Selector.String())
		} else if !o.Selector.Empty() {
			matching = append(matching, o.Selector.String())
		}
	}
	text := "all nodes"
	if len(matching) > 0 {
		text = "nodes with " + strings.Join(sortedSet(matching), " and ")
	}
	if len(others) > 0 {
		text += " except those with " + strings.Join(sortedSet(others), " or ")
	}
	return text
}

func compareFilters(nodes string, before, after Filter) (changes []Change) {
	// The differences are cached by the rules that match. Many port ranges have the same sources, and a list of sources
	// may be long.
	cache := map[[2]string][2][]netip.Prefix{}
	lostAndGained := func(s service) [2][]netip.Prefix {
		key := [2]string{before.matchingRules(s), after.matchingRules(s)}
		if _, known := cache[key]; !known {
			was, is := ipSet(before.allowedSources(s)), ipSet(after.allowedSources(s))
			cache[key] = [2][]netip.Prefix{subtract(was, is), subtract(is, was)}
		}
		return cache[key]
	}
	add := func(c Change, ports PortRange) {
		i := slices.IndexFunc(changes, func(known Change) bool {
			return known.Allowed == c.Allowed && known.OnlyToPods == c.OnlyToPods && slices.Equal(known.From, c.From)
		})
		if i >= 0 {
			changes[i].Ports = mergePorts(append(changes[i].Ports, ports))
		} else if len(c.From) > 0 {
			c.Nodes, c.Ports = nodes, []PortRange{ports}
			c.Before, c.After = Names(before.Objects), Names(after.Objects)
			changes = append(changes, c)
		}
	}
	for _, ports := range uniformPortRanges(before, after) {
		toNode, toPods := lostAndGained(service{ports.Protocol, ports.First, false}), lostAndGained(service{ports.Protocol, ports.First, true})
		for i, allowed := range []bool{false, true} {
			add(Change{Allowed: allowed, From: toNode[i]}, ports)
			if !slices.Equal(toNode[i], toPods[i]) {
				add(Change{Allowed: allowed, From: toPods[i], OnlyToPods: true}, ports)
			}
		}
	}
	return changes
}

// uniformPortRanges divides all ports into ranges within which no filter makes a distinction.
func uniformPortRanges(filters ...Filter) []PortRange {
	var mentioned []PortRange
	for _, f := range filters {
		mentioned = append(mentioned, singlePorts(identity.TCP, f.ManagementPorts())...)
		for _, o := range f.Objects {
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

func subtract(a, b *netipx.IPSet) []netip.Prefix {
	var rest netipx.IPSetBuilder
	rest.AddSet(a)
	rest.RemoveSet(b)
	set, _ := rest.IPSet() // operations on sets cannot fail
	return set.Prefixes()
}
