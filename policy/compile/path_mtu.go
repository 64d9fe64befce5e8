package compile

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// pathMTUState holds the confirmed path MTU of each peer IP, and the objects currently installed for them.
type pathMTUState struct {
	mtuByIP   map[netip.Addr]uint16
	installed []string // names of the installed sets, each of which has a chain of the same name
}

// SetProved replaces the confirmed path MTUs. ICMP errors that report a lower MTU for one of these IPs are dropped,
// because the kernel would otherwise fragment the tunnel's packets for ten minutes. Other errors reach the kernel as
// usual. If an IP occurs twice, the smaller MTU is used.
func (c *Compiler) SetProved(all []ruleset.Proof) {
	sizes := make(map[netip.Addr]uint16, len(all))
	for _, p := range all {
		if before, twice := sizes[p.Address]; !twice || p.Size < before {
			sizes[p.Address] = p.Size
		}
	}
	c.dirty.pathMTUs = c.dirty.pathMTUs || !maps.Equal(sizes, c.pathMTUs.mtuByIP)
	c.pathMTUs.mtuByIP = sizes
}

// recomputePathMTUs updates the chains and sets for the confirmed path MTUs. All IPs of one family with the same MTU
// share a chain and a set.
func (c *Compiler) recomputePathMTUs() {
	if !c.dirty.pathMTUs {
		return
	}
	groups := map[string][]netip.Addr{}
	for addr, size := range c.pathMTUs.mtuByIP {
		name := ruleset.Proof{Address: addr, Size: size}.Chain()
		groups[name] = append(groups[name], addr)
	}
	for _, name := range c.pathMTUs.installed {
		if groups[name] == nil {
			c.desired.deleteChain(name)
			c.desired.deleteSet(name)
		}
	}
	c.pathMTUs.installed = slices.Sorted(maps.Keys(groups))
	dispatch := map[string][]ruleset.Rule{ruleset.MapProved4: nil, ruleset.MapProved6: nil}
	for _, name := range c.pathMTUs.installed {
		var keys []ruleset.Key
		for _, addr := range groups[name] {
			keys = append(keys, ruleset.ExactKey(ruleset.AddrPart(addr)))
		}
		c.desired.putSet(ruleset.SpecOf(name))
		c.desired.replaceElements(name, keys)
		first := groups[name][0]
		c.desired.putChain(rule.RegularChain(name, []ruleset.Rule{rule.Drop(base.ICMPError, ruleset.Claims{Protocol: byFamily[uint8](first, 1, 58), Size: c.pathMTUs.mtuByIP[first]})}))
		from := byFamily(first, ruleset.MapProved4, ruleset.MapProved6)
		dispatch[from] = append(dispatch[from], rule.Goto(name, rule.InSet(name, byFamily(first, ruleset.QuotedDestination, ruleset.QuotedDestination6))))
	}
	for name, rules := range dispatch {
		c.desired.putChain(rule.RegularChain(name, rules))
	}
}
