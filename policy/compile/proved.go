package compile

import (
	"maps"
	"net/netip"

	"github.com/kithnet/kith/policy/ruleset"
)

// proved is what is proved, and what of it is in the ruleset.
type proved struct {
	sizes map[netip.Addr]uint16
	made  map[netip.Addr]uint16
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

// recomputeProved makes the chains and elements those of what is proved. All addresses with one size share a chain.
func (c *Compiler) recomputeProved() {
	if !c.dirty.proved {
		return
	}
	chains := map[string]struct{}{}
	for addr, size := range c.proved.sizes {
		name := ruleset.Proof{Address: addr, Size: size}.Chain()
		if _, made := chains[name]; !made && c.want.ruleset.Chains[name] == nil {
			protocol := byFamily[uint8](addr, 1, 58)
			c.want.putChain(regular(name, []ruleset.Rule{drop(ruleset.Claims{Protocol: protocol, Size: size})}))
		}
		chains[name] = struct{}{}
		c.want.put(byFamily(addr, ruleset.MapProved4, ruleset.MapProved6), ruleset.ExactKey(ruleset.AddrPart(addr)), ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: name}})
	}
	for addr, size := range c.proved.made {
		if _, still := c.proved.sizes[addr]; !still {
			c.want.delete(byFamily(addr, ruleset.MapProved4, ruleset.MapProved6), ruleset.ExactKey(ruleset.AddrPart(addr)))
		}
		if _, still := chains[ruleset.Proof{Address: addr, Size: size}.Chain()]; !still {
			c.want.deleteChain(ruleset.Proof{Address: addr, Size: size}.Chain())
		}
	}
	c.proved.made = c.proved.sizes
}
