package compile

import (
	"maps"
	"net/netip"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// desiredRuleset is the ruleset being built. When an object is first modified after a commit, its previous state is
// saved, so that the next commit needs to compare only the modified objects.
type desiredRuleset struct {
	ruleset ruleset.Ruleset
	// previous state of each set modified since the last commit; nil if the set is new
	oldSets map[string]*ruleset.SetSpec
	// previous state of each chain modified since the last commit; nil if the chain is new
	oldChains map[string]*ruleset.Chain
	// previous value of each element modified since the last commit; nil if the element is new
	oldElements  map[string]map[ruleset.Key]*ruleset.Value
	elementCount int // total number of elements in all sets
}

func newDesiredRuleset() *desiredRuleset {
	w := &desiredRuleset{ruleset: emptyRuleset()}
	w.resetChanges()
	return w
}

func emptyRuleset() ruleset.Ruleset {
	return ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
}

func emptySet(s ruleset.SetSpec) *ruleset.Set {
	return &ruleset.Set{SetSpec: s, Elements: map[ruleset.Key]ruleset.Value{}}
}

func (d *desiredRuleset) resetChanges() {
	d.oldSets = map[string]*ruleset.SetSpec{}
	d.oldChains = map[string]*ruleset.Chain{}
	d.oldElements = map[string]map[ruleset.Key]*ruleset.Value{}
}

// putSet creates a set unless it exists.
func (d *desiredRuleset) putSet(s ruleset.SetSpec) {
	if d.ruleset.Sets[s.Name] != nil {
		return
	}
	if _, saved := d.oldSets[s.Name]; !saved {
		d.oldSets[s.Name] = nil
	}
	d.ruleset.Sets[s.Name] = emptySet(s)
}

func (d *desiredRuleset) deleteSet(name string) {
	s := d.ruleset.Sets[name]
	if s == nil {
		return
	}
	for k := range s.Elements {
		d.deleteElement(name, k)
	}
	if _, saved := d.oldSets[name]; !saved {
		d.oldSets[name] = &s.SetSpec
	}
	delete(d.ruleset.Sets, name)
}

func (d *desiredRuleset) putChain(c ruleset.Chain) {
	d.saveOldChain(c.Name)
	d.ruleset.Chains[c.Name] = &c
}

func (d *desiredRuleset) deleteChain(name string) {
	d.saveOldChain(name)
	delete(d.ruleset.Chains, name)
}

func (d *desiredRuleset) saveOldChain(name string) {
	if _, saved := d.oldChains[name]; !saved {
		d.oldChains[name] = d.ruleset.Chains[name]
	}
}

// putElement adds an element to a set, or changes its value.
func (d *desiredRuleset) putElement(set string, k ruleset.Key, v ruleset.Value) {
	s := d.ruleset.Sets[set]
	old, had := s.Elements[k]
	if had && old == v {
		return
	}
	d.saveOldElement(set, k)
	s.Elements[k] = v
	if !had {
		d.elementCount++
	}
}

func (d *desiredRuleset) deleteElement(set string, k ruleset.Key) {
	s := d.ruleset.Sets[set]
	if s == nil {
		return
	}
	if _, had := s.Elements[k]; !had {
		return
	}
	d.saveOldElement(set, k)
	delete(s.Elements, k)
	d.elementCount--
}

// saveOldElement records an element's state before its first modification since the last commit.
func (d *desiredRuleset) saveOldElement(set string, k ruleset.Key) {
	m := d.oldElements[set]
	if m == nil {
		m = map[ruleset.Key]*ruleset.Value{}
		d.oldElements[set] = m
	}
	if _, saved := m[k]; saved {
		return
	}
	m[k] = nil
	if old, had := d.ruleset.Sets[set].Elements[k]; had {
		m[k] = &old
	}
}

// replaceElements makes keys the only elements of a set.
func (d *desiredRuleset) replaceElements(set string, keys []ruleset.Key) {
	keep := make(map[ruleset.Key]struct{}, len(keys))
	for _, k := range keys {
		keep[k] = struct{}{}
		d.putElement(set, k, ruleset.Value{})
	}
	for k := range d.ruleset.Sets[set].Elements {
		if _, ok := keep[k]; !ok {
			d.deleteElement(set, k)
		}
	}
}

// commit returns the transaction for all changes since the previous commit.
func (d *desiredRuleset) commit() ruleset.Transaction {
	was, is := emptyRuleset(), emptyRuleset()
	for name, old := range d.oldChains {
		if old != nil {
			was.Chains[name] = old
		}
		if c := d.ruleset.Chains[name]; c != nil {
			is.Chains[name] = c
		}
	}
	for name, old := range d.oldSets {
		if old != nil {
			was.Sets[name] = emptySet(*old)
		}
		if s := d.ruleset.Sets[name]; s != nil {
			is.Sets[name] = emptySet(s.SetSpec)
		}
	}
	for name, elements := range d.oldElements {
		s := d.ruleset.Sets[name]
		if s == nil {
			continue // deleting the set also deletes its elements
		}
		if is.Sets[name] == nil {
			was.Sets[name], is.Sets[name] = emptySet(s.SetSpec), emptySet(s.SetSpec)
		}
		for k, old := range elements {
			if old != nil {
				was.Sets[name].Elements[k] = *old
			}
			if v, has := s.Elements[k]; has {
				is.Sets[name].Elements[k] = v
			}
		}
	}
	d.resetChanges()
	return ruleset.Diff(was, is)
}

func (d *desiredRuleset) clone() ruleset.Ruleset {
	r := ruleset.Ruleset{Sets: make(map[string]*ruleset.Set, len(d.ruleset.Sets)), Chains: maps.Clone(d.ruleset.Chains)}
	for name, s := range d.ruleset.Sets {
		r.Sets[name] = &ruleset.Set{SetSpec: s.SetSpec, Elements: maps.Clone(s.Elements)}
	}
	return r
}

// putFixedObjects adds the sets and chains that every ruleset has.
func (d *desiredRuleset) putFixedObjects() {
	for _, s := range ruleset.FixedSets() {
		d.putSet(s)
	}
	for _, c := range base.Chains() {
		d.putChain(c)
	}
	for _, protocol := range dnsProtocols {
		d.putElement(ruleset.SetDNSPorts, ruleset.ExactKey(ruleset.ProtocolPart(uint8(protocol)), ruleset.PortPart(policy.DNSPort, policy.DNSPort)), ruleset.Value{})
	}
	d.putElement(ruleset.SetLoopback, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("127.0.0.0/8")).keyPart()), ruleset.Value{})
	d.putElement(ruleset.SetLinkLocal, ruleset.IntervalKey(prefixRange(netip.MustParsePrefix("fe80::/10")).keyPart()), ruleset.Value{})
	d.putElement(ruleset.SetLinkLocal, ruleset.IntervalKey(ruleset.AddrPart(netip.IPv6Unspecified())), ruleset.Value{})
}

// fillPrefixSets replaces the elements of an IPv4 and an IPv6 interval set with the prefixes of their family.
func (d *desiredRuleset) fillPrefixSets(set4, set6 string, ps []netip.Prefix) {
	var four, six []addrRange
	for _, p := range ps {
		if p.Addr().Is4() {
			four = append(four, prefixRange(p))
		} else {
			six = append(six, prefixRange(p))
		}
	}
	d.replaceElements(set4, rangeKeys(four))
	d.replaceElements(set6, rangeKeys(six))
}

// fillAddressSets replaces the elements of an IPv4 and an IPv6 set with the addresses of their family.
func (d *desiredRuleset) fillAddressSets(set4, set6 string, addrs []netip.Addr) {
	keys := map[string][]ruleset.Key{set4: nil, set6: nil}
	for _, addr := range addrs {
		set := byFamily(addr, set4, set6)
		keys[set] = append(keys[set], ruleset.ExactKey(ruleset.AddrPart(addr)))
	}
	d.replaceElements(set4, keys[set4])
	d.replaceElements(set6, keys[set6])
}
