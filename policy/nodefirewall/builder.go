package nodefirewall

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/ruleset"
)

// family is an IP family, with the fields that hold its addresses.
type family struct {
	suffix                                      string
	bits                                        int
	source, destination, client, dialed, server ruleset.Field
}

func families() []family {
	return []family{
		{"4", 32, ruleset.IPSource, ruleset.IPDestination, ruleset.OriginalSource, ruleset.OriginalDestination, ruleset.ReplySource},
		{"6", 128, ruleset.IP6Source, ruleset.IP6Destination, ruleset.OriginalSource6, ruleset.OriginalDestination6, ruleset.ReplySource6},
	}
}

// only returns the CIDRs of the family.
func (f family) only(cidrs []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(cidrs), func(p netip.Prefix) bool { return p.Addr().BitLen() != f.bits })
}

// match is a disjunction: a packet matches if it matches all expressions of one alternative. Each alternative becomes a
// rule.
type match [][]ruleset.Expr

func when(all ...ruleset.Expr) match { return match{all} }

func (m match) and(other match) (both match) {
	for _, a := range m {
		for _, b := range other {
			both = append(both, slices.Concat(a, b))
		}
	}
	return both
}

func (m match) then(actions ...ruleset.Expr) (rules []ruleset.Rule) {
	for _, exprs := range m.and(when(actions...)) {
		rules = append(rules, ruleset.Rule{Exprs: exprs})
	}
	return rules
}

func (m match) accept() []ruleset.Rule          { return m.then(ruleset.Verdict{Kind: ruleset.Accept}) }
func (m match) returnFromChain() []ruleset.Rule { return m.then(ruleset.Verdict{Kind: ruleset.Return}) }

func (m match) jump(chain string) []ruleset.Rule {
	return m.then(ruleset.Verdict{Kind: ruleset.Jump, Chain: chain})
}

func (m match) goTo(chain string) []ruleset.Rule {
	return m.then(ruleset.Verdict{Kind: ruleset.Goto, Chain: chain})
}

// tableBuilder collects chains and sets. A set of addresses or ports is named by a hash of its elements. An update
// therefore replaces the set instead of editing it, because deleting from an interval set is slow.
type tableBuilder struct{ ruleset.Ruleset }

func (b tableBuilder) addChain(name string, rules ...[]ruleset.Rule) string {
	b.Chains[name] = &ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: name}, Rules: slices.Concat(rules...)}
	return name
}

func (b tableBuilder) addHashedChain(prefix string, rules ...[]ruleset.Rule) string {
	return b.addChain(prefix+"_"+shortHash(slices.Concat(rules...)), rules...)
}

func (b tableBuilder) addDynamicSet(name string, key ...ruleset.Field) {
	spec := ruleset.SetSpec{Name: name, Dynamic: true}
	for _, field := range key {
		spec.Key = append(spec.Key, field.Type())
	}
	b.Sets[name] = &ruleset.Set{SetSpec: spec}
}

// inList matches if field is in one of the intervals, which must be sorted and disjoint.
func (b tableBuilder) inList(prefix string, field ruleset.Field, intervals []ruleset.Key) match {
	if len(intervals) == 0 {
		return nil
	}
	set := &ruleset.Set{
		SetSpec:  ruleset.SetSpec{Name: prefix + "_" + shortHash(intervals), Key: []ruleset.Type{field.Type()}, Interval: true},
		Elements: make(map[ruleset.Key]ruleset.Value, len(intervals)),
	}
	for _, key := range intervals {
		set.Elements[key] = ruleset.Value{}
	}
	b.Sets[set.Name] = set
	return when(ruleset.Lookup{Fields: []ruleset.Field{field}, Set: set.Name})
}

func (b tableBuilder) addressIn(prefix string, field func(family) ruleset.Field, cidrs []netip.Prefix) (m match) {
	ranges := ipSet(cidrs).Ranges()
	for _, f := range families() {
		var intervals []ruleset.Key
		for _, r := range ranges {
			if r.From().BitLen() == f.bits {
				intervals = append(intervals, ruleset.IntervalKey(ruleset.RangePart(r.From(), r.To())))
			}
		}
		m = append(m, b.inList(prefix+f.suffix, field(f), intervals)...)
	}
	return m
}

func (b tableBuilder) portIn(field ruleset.Field, ports []PortRange) (m match) {
	merged := mergePorts(ports)
	for _, protocol := range portProtocols() {
		var intervals []ruleset.Key
		for _, r := range merged {
			if r.Protocol == protocol {
				intervals = append(intervals, ruleset.IntervalKey(ruleset.PortPart(r.First, r.Last)))
			}
		}
		m = append(m, when(ruleset.Protocol{Number: uint8(protocol)}).and(b.inList("ports", field, intervals))...)
	}
	return m
}

// mergePorts sorts ranges, and joins those that overlap or are adjacent.
func mergePorts(ports []PortRange) (merged []PortRange) {
	for _, r := range slices.SortedFunc(slices.Values(ports), compareStarts) {
		if i := len(merged) - 1; i >= 0 && merged[i].Protocol == r.Protocol && int(r.First) <= int(merged[i].Last)+1 {
			merged[i].Last = max(merged[i].Last, r.Last)
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}

func singlePorts(protocol identity.Protocol, numbers []uint16) (all []PortRange) {
	for _, n := range numbers {
		all = append(all, PortRange{protocol, n, n})
	}
	return all
}
