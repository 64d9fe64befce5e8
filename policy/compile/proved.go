package compile

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/ruleset"
)

// proved is what is proved, and what of it is in the ruleset.
type proved struct {
	sizes map[netip.Addr]uint16
	made  []string // the names of the sets, which are also those of their chains
}

const pieces = "pieces"

// piecesChain drops probes that a router has cut, as it may where the sender's kernel lets no rule set DF. An answer would prove a size
// that does not fit the way, and the sender would drop the true errors about its own packets from then on.
func piecesChain() ruleset.Chain {
	return base(pieces, ruleset.Hook{Type: "filter", Name: "prerouting", Priority: priorityPieces}, []ruleset.Rule{
		drop(ruleset.NotWhole{}, isIn(ruleset.SetTunnels, ruleset.L4Proto, ruleset.DestinationPort)),
	})
}

// SetProved makes what is proved exactly this. Errors that say less of these addresses end before the kernel believes them,
// which would cut the tunnel's packets for ten minutes; all others it learns from as it always does. Of two proofs of one
// address the smaller one counts.
func (c *Compiler) SetProved(all []ruleset.Proof) {
	sizes := make(map[netip.Addr]uint16, len(all))
	for _, p := range all {
		if before, twice := sizes[p.Address]; !twice || p.Size < before {
			sizes[p.Address] = p.Size
		}
	}
	c.dirty.proved = c.dirty.proved || !maps.Equal(sizes, c.proved.sizes)
	c.proved.sizes = sizes
}

// recomputeProved makes the chains and sets those of what is proved. All addresses with one size share a chain and a set.
func (c *Compiler) recomputeProved() {
	if !c.dirty.proved {
		return
	}
	groups := map[string][]netip.Addr{}
	for addr, size := range c.proved.sizes {
		name := ruleset.Proof{Address: addr, Size: size}.Chain()
		groups[name] = append(groups[name], addr)
	}
	for _, name := range c.proved.made {
		if groups[name] == nil {
			c.want.deleteChain(name)
			c.want.deleteSet(name)
		}
	}
	c.proved.made = slices.Sorted(maps.Keys(groups))
	dispatch := map[string][]ruleset.Rule{ruleset.MapProved4: nil, ruleset.MapProved6: nil}
	for _, name := range c.proved.made {
		var keys []ruleset.Key
		for _, addr := range groups[name] {
			keys = append(keys, ruleset.ExactKey(ruleset.AddrPart(addr)))
		}
		c.want.putSet(ruleset.SpecOf(name))
		c.want.fill(name, keys)
		first := groups[name][0]
		c.want.putChain(regular(name, []ruleset.Rule{drop(ruleset.Claims{Protocol: byFamily[uint8](first, 1, 58), Size: c.proved.sizes[first]})}))
		from := byFamily(first, ruleset.MapProved4, ruleset.MapProved6)
		dispatch[from] = append(dispatch[from], to(name, isIn(name, byFamily(first, ruleset.QuotedDestination, ruleset.QuotedDestination6))))
	}
	for name, rules := range dispatch {
		c.want.putChain(regular(name, rules))
	}
}
