package ruleset

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Proof is the largest packet that was seen to arrive whole, just now, at another node's address outside of the mesh.
type Proof struct {
	Address netip.Addr
	Size    uint16
}

// Proofs are what a ruleset holds for proved, as one that was read does.
func (r Ruleset) Proofs() []Proof {
	var out []Proof
	for name, set := range r.Sets {
		if _, ok := proofSpec(name); !ok {
			continue
		}
		for key, value := range set.Elements {
			addr, ok := netip.AddrFromSlice([]byte(key.Low))
			_, digits, _ := strings.Cut(cmp.Or(value.Verdict.Chain, name), "_")
			size, err := strconv.ParseUint(digits, 10, 16)
			if ok && err == nil {
				out = append(out, Proof{addr, uint16(size)})
			}
		}
	}
	slices.SortFunc(out, func(a, b Proof) int { return a.Address.Compare(b.Address) })
	return out
}

// Chain is the chain at which errors end that say less than what is proved. Proofs of one size share it.
func (p Proof) Chain() string {
	if p.Address.Is4() {
		return fmt.Sprintf("%s_%d", MapProved4, p.Size)
	}
	return fmt.Sprintf("%s_%d", MapProved6, p.Size)
}

// proofSpec returns the specification of the set of one size, or of the verdict map that earlier releases had instead.
func proofSpec(name string) (SetSpec, bool) {
	s := SetSpec{Name: name}
	kind, _, sized := strings.Cut(name, "_")
	switch kind {
	case MapProved4:
		s.Key = []Type{TypeQuoted4}
	case MapProved6:
		s.Key = []Type{TypeQuoted6}
	default:
		return SetSpec{}, false
	}
	if !sized {
		s.Data = TypeVerdict
	}
	return s, true
}
