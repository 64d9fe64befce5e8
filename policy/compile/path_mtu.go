package compile

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// pathMTUWriter holds the path MTU that probes confirmed for each peer IP, and writes the chains and sets that drop
// ICMP errors reporting a lower MTU.
type pathMTUWriter struct {
	desired        *desiredRuleset
	mtuByIP        map[netip.Addr]uint16
	installedNames []string // names of the installed sets, each of which has a chain of the same name
	dirty          bool     // mtuByIP has changed since the last update
}

func (w *pathMTUWriter) set(all []ruleset.ConfirmedMTU) {
	sizes := make(map[netip.Addr]uint16, len(all))
	for _, p := range all {
		if before, twice := sizes[p.Address]; !twice || p.Size < before {
			sizes[p.Address] = p.Size
		}
	}
	w.dirty = w.dirty || !maps.Equal(sizes, w.mtuByIP)
	w.mtuByIP = sizes
}

// update rewrites the chains and sets for the confirmed path MTUs. All IPs of one family with the same MTU
// share a chain and a set.
func (w *pathMTUWriter) update() {
	if !w.dirty {
		return
	}
	w.dirty = false
	groups := map[string][]netip.Addr{}
	for addr, size := range w.mtuByIP {
		name := ruleset.ConfirmedMTU{Address: addr, Size: size}.Chain()
		groups[name] = append(groups[name], addr)
	}
	for _, name := range w.installedNames {
		if groups[name] == nil {
			w.desired.deleteChain(name)
			w.desired.deleteSet(name)
		}
	}
	w.installedNames = slices.Sorted(maps.Keys(groups))
	dispatch := map[string][]ruleset.Rule{ruleset.ChainConfirmedMTU4: nil, ruleset.ChainConfirmedMTU6: nil}
	for _, name := range w.installedNames {
		var keys []ruleset.Key
		for _, addr := range groups[name] {
			keys = append(keys, ruleset.ExactKey(ruleset.AddrPart(addr)))
		}
		w.desired.putSet(ruleset.SpecOf(name))
		w.desired.replaceElements(name, keys)
		first := groups[name][0]
		w.desired.putChain(rule.RegularChain(name, []ruleset.Rule{rule.Drop(base.ICMPError, ruleset.MTUBelow{Protocol: byFamily[uint8](first, 1, 58), Size: w.mtuByIP[first]})}))
		from := byFamily(first, ruleset.ChainConfirmedMTU4, ruleset.ChainConfirmedMTU6)
		dispatch[from] = append(dispatch[from], rule.Goto(name, rule.InSet(name, byFamily(first, ruleset.QuotedDestination, ruleset.QuotedDestination6))))
	}
	for name, rules := range dispatch {
		w.desired.putChain(rule.RegularChain(name, rules))
	}
}
