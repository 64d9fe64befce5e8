package ruleset

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// ConfirmedMTU is a confirmed path MTU: the size of the largest probe that recently reached another node's underlay IP
// unfragmented.
type ConfirmedMTU struct {
	Address netip.Addr
	Size    uint16
}

// ConfirmedMTUs returns the confirmed path MTUs that a ruleset contains, sorted by address. It also reads the verdict
// maps of an earlier table layout.
func (r Ruleset) ConfirmedMTUs() []ConfirmedMTU {
	var out []ConfirmedMTU
	for name, set := range r.Sets {
		if _, ok := pathMTUSetSpec(name); !ok {
			continue
		}
		for key, value := range set.Elements {
			addr, ok := netip.AddrFromSlice([]byte(key.Low))
			_, digits, _ := strings.Cut(cmp.Or(value.Verdict.Chain, name), "_")
			size, err := strconv.ParseUint(digits, 10, 16)
			if ok && err == nil {
				out = append(out, ConfirmedMTU{addr, uint16(size)})
			}
		}
	}
	slices.SortFunc(out, func(a, b ConfirmedMTU) int { return a.Address.Compare(b.Address) })
	return out
}

// Chain returns the name of the chain that drops ICMP errors reporting an MTU below p.Size. Confirmed MTUs with the
// same size and IP family share the chain, and a set of the same name.
func (p ConfirmedMTU) Chain() string {
	if p.Address.Is4() {
		return fmt.Sprintf("%s_%d", ChainConfirmedMTU4, p.Size)
	}
	return fmt.Sprintf("%s_%d", ChainConfirmedMTU6, p.Size)
}

// pathMTUSetSpec returns the type of the set of IPs with one confirmed path MTU, or of the verdict map that an earlier
// table layout used instead.
func pathMTUSetSpec(name string) (SetSpec, bool) {
	s := SetSpec{Name: name}
	kind, _, sized := strings.Cut(name, "_")
	switch kind {
	case ChainConfirmedMTU4:
		s.Key = []Type{TypeQuoted4}
	case ChainConfirmedMTU6:
		s.Key = []Type{TypeQuoted6}
	default:
		return SetSpec{}, false
	}
	if !sized {
		s.Data = TypeVerdict
	}
	return s, true
}
