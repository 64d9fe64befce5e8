package compile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// sharedList is an immutable, reference-counted interval set or map that is named by a hash of its elements.
type sharedList struct {
	keys     []ruleset.Key
	values   []ruleset.Value // nil unless the list is a verdict map
	refCount int
}

// familyListNames holds the names of an IPv4 list and an IPv6 list. A name is empty if that family has no elements.
type familyListNames struct{ ipv4, ipv6 string }

// listPool owns the ruleset's shared lists. Policy rules and fixed chains that need the same elements use the same
// list.
type listPool struct {
	desired *desiredRuleset
	hash    nameHashFunc
	byName  map[string]*sharedList
	unused  map[string]struct{} // lists whose reference count has dropped to zero since the last deleteUnused
}

func newListPool(desired *desiredRuleset, hash nameHashFunc) *listPool {
	return &listPool{desired: desired, hash: hash, byName: map[string]*sharedList{}, unused: map[string]struct{}{}}
}

// acquire takes a reference to the list with the given name prefix and elements, creating it if necessary, and
// returns its name. The keys must be sorted. A hash collision with a different list is resolved by hashing again with a
// counter.
func (p *listPool) acquire(kind string, keys []ruleset.Key, values []ruleset.Value) string {
	var b strings.Builder
	for _, k := range keys {
		b.WriteString(k.Low)
		b.WriteString(k.High)
	}
	for _, v := range values {
		fmt.Fprintln(&b, v.Verdict)
	}
	name := kind + p.hash(b.String())
	for n := 1; p.byName[name] != nil && !(slices.Equal(p.byName[name].keys, keys) && slices.Equal(p.byName[name].values, values)); n++ {
		name = kind + p.hash(fmt.Sprintf("%d\n%s", n, b.String()))
	}
	if p.byName[name] == nil {
		p.byName[name] = &sharedList{keys: keys, values: values}
		p.desired.putSet(ruleset.SpecOf(name))
		for i, k := range keys {
			var v ruleset.Value
			if values != nil {
				v = values[i]
			}
			p.desired.putElement(name, k, v)
		}
	}
	p.byName[name].refCount++
	return name
}

// release drops a reference to a list. An unused list is kept until the end of recompute, because another rule
// group may acquire it.
func (p *listPool) release(name string) {
	l := p.byName[name]
	if l.refCount--; l.refCount == 0 {
		p.unused[name] = struct{}{}
	}
}

// deleteUnused removes the lists without references from the ruleset.
func (p *listPool) deleteUnused() {
	for name := range p.unused {
		if l := p.byName[name]; l != nil && l.refCount == 0 {
			p.desired.deleteSet(name)
			delete(p.byName, name)
		}
	}
	p.unused = map[string]struct{}{}
}
