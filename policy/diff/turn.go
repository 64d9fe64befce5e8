package diff

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// verdictChange is one change of causes, with all the ports on which it flips the verdict.
type item struct {
	direction policy.Direction
	turns     []Turn
	ports     []Range
	allowed   bool
	key       string
}

// Range is an inclusive port range of one protocol. Protocol 0 represents all protocols without ports.
type Range struct {
	Protocol    identity.Protocol
	First, Last uint16
}

// portInterval is an interval of the port axis in which the causes are constant, in both directions and both versions.
type stretch struct {
	from, to uint32 // to is exclusive
	causes   [4]int32
}

// compareProfiles returns the verdict changes for four profile IDs: ingress and egress before the change, then ingress
// and egress after it.
func (d *differ) compare(of [4]int32) []*item {
	if of[0] == of[2] && of[1] == of[3] {
		return nil
	}
	if known, ok := d.deltas[of]; ok {
		return known
	}
	var order []*item
	byTurn := map[string]*item{}
	for _, s := range d.stretches(of) {
		turned, known := d.turned[s.causes]
		if !known {
			turned = d.turn(s.causes)
			d.turned[s.causes] = turned
		}
		if turned == nil {
			continue
		}
		same := byTurn[turned.key]
		if same == nil {
			fresh := *turned
			same = &fresh
			byTurn[turned.key] = same
			order = append(order, same)
		}
		same.ports = addRange(same.ports, s)
	}
	for i, found := range order {
		key := fmt.Sprint(found.key, found.ports)
		if d.items[key] == nil {
			found.key = key
			d.items[key] = found
		}
		order[i] = d.items[key]
	}
	d.deltas[of] = order
	return order
}

func (d *differ) stretches(of [4]int32) []stretch {
	var starts []uint32
	for _, p := range of {
		for _, piece := range d.interned.profiles[p] {
			starts = append(starts, piece.from)
		}
	}
	for protocol := range uint32(protocols) {
		starts = append(starts, protocol<<16)
	}
	slices.Sort(starts)
	starts = append(slices.Compact(starts), (protocols-1)<<16+1)
	out := make([]stretch, len(starts)-1)
	for i := range out {
		out[i] = stretch{from: starts[i], to: starts[i+1]}
		for n, p := range of {
			for _, piece := range d.interned.profiles[p] {
				if piece.from <= starts[i] {
					out[i].causes[n] = piece.cause
				}
			}
		}
	}
	return out
}

// changeForCauses returns the verdictChange, without ports, for the ingress and egress cause IDs before and after. It
// returns nil if the verdict is unchanged.
func (d *differ) turn(causes [4]int32) *item {
	var c [4]Cause
	for i, id := range causes {
		c[i] = d.interned.causes[id]
	}
	before, after := c[0].Allowed && c[1].Allowed, c[2].Allowed && c[3].Allowed
	if before == after {
		return nil
	}
	out := &item{allowed: after}
	for direction := range 2 {
		if old, later := c[direction], c[2+direction]; old.Allowed != later.Allowed {
			out.turns = append(out.turns, Turn{policy.Direction(direction), old, later})
		}
	}
	out.direction = out.turns[0].Direction
	out.key = fmt.Sprint(out.turns)
	return out
}

func addRange(all []Range, s stretch) []Range {
	r := Range{First: uint16(s.from), Last: uint16(s.to - 1)}
	if s.from < (protocols-1)<<16 {
		r.Protocol = protocolAt(s.from)
	}
	if n := len(all) - 1; n >= 0 && all[n].Protocol == r.Protocol && uint32(all[n].Last)+1 == uint32(r.First) {
		all[n].Last = r.Last
		return all
	}
	return append(all, r)
}
