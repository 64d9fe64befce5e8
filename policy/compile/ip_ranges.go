package compile

import (
	"net/netip"
	"slices"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// addrRange is an inclusive range of IP addresses of one family.
type addrRange struct{ from, to netip.Addr }

func prefixRange(p netip.Prefix) addrRange {
	return addrRange{p.Masked().Addr(), netipx.PrefixLastIP(p)}
}

// keyPart returns the range as one field of an nftables set key.
func (r addrRange) keyPart() ruleset.KeyPart { return ruleset.RangePart(r.from, r.to) }

func (r addrRange) contains(a netip.Addr) bool {
	return a.BitLen() == r.from.BitLen() && r.from.Compare(a) <= 0 && a.Compare(r.to) <= 0
}

// rangesContain reports whether any of the ranges, which must be sorted and disjoint, contains a.
func rangesContain(rs []addrRange, a netip.Addr) bool {
	i, found := slices.BinarySearchFunc(rs, a, func(r addrRange, a netip.Addr) int { return r.from.Compare(a) })
	return found || i > 0 && rs[i-1].contains(a)
}

// mergeRanges sorts rs in place and merges overlapping and adjacent ranges. The kernel rejects overlapping intervals.
func mergeRanges(rs []addrRange) []addrRange {
	slices.SortFunc(rs, func(a, b addrRange) int { return a.from.Compare(b.from) })
	var out []addrRange
	for _, r := range rs {
		if n := len(out); n > 0 && overlapsOrAdjoins(out[n-1], r) {
			if out[n-1].to.Less(r.to) {
				out[n-1].to = r.to
			}
			continue
		}
		out = append(out, r)
	}
	return out
}

// overlapsOrAdjoins reports whether b starts within a or directly after it. b must not start before a.
func overlapsOrAdjoins(a, b addrRange) bool {
	if a.to.BitLen() != b.from.BitLen() {
		return false
	}
	next := a.to.Next()
	return !next.IsValid() || b.from.Compare(next) <= 0
}

// subtractRanges returns the parts of r that are in none of the holes.
func subtractRanges(r addrRange, holes []addrRange) []addrRange {
	var out []addrRange
	for _, h := range mergeRanges(holes) {
		if h.from.BitLen() != r.from.BitLen() || h.to.Less(r.from) || r.to.Less(h.from) {
			continue
		}
		if r.from.Less(h.from) {
			out = append(out, addrRange{r.from, h.from.Prev()})
		}
		if !h.to.Less(r.to) {
			return out
		}
		r.from = h.to.Next()
	}
	return append(out, r)
}

// nodeRanges returns the IPs of the nodes that peer p selects, including their mesh IPs. The rule's action decides
// which of a node's other IPs are included; see [policy.Node.IPsForAction].
func nodeRanges(p policy.Peer, action policy.Action, nodes []policy.Node) []addrRange {
	var out []addrRange
	for _, n := range nodes {
		if p.Nodes.Matches(labels.Set(n.Labels)) {
			for _, a := range slices.Concat(n.IPsForAction(action), n.MeshIPs) {
				out = append(out, addrRange{a, a})
			}
		}
	}
	return out
}

// ipBlockRanges returns the ranges of an ipBlock: its CIDR minus its exceptions.
func ipBlockRanges(b policy.IPBlock) []addrRange {
	if !b.CIDR.IsValid() {
		return nil
	}
	holes := make([]addrRange, len(b.Except))
	for i, e := range b.Except {
		holes[i] = prefixRange(e)
	}
	return subtractRanges(prefixRange(b.CIDR), holes)
}

// alignMeshIPs adds each node's mesh IP (its address inside the tunnel) to blocks if blocks contains the node's own IP,
// and removes it otherwise, so that an ipBlock matches a node the same way inside and outside the tunnel. blocks must
// be sorted and merged.
func alignMeshIPs(blocks []addrRange, action policy.Action, nodes []policy.Node) []addrRange {
	var in, out []addrRange
	for _, n := range nodes {
		for _, mesh := range n.MeshIPs {
			covered, contained := rangesContain(blocks, n.NodeIPForMeshIP(mesh, action)), rangesContain(blocks, mesh)
			switch {
			case covered && !contained:
				in = append(in, addrRange{mesh, mesh})
			case contained && !covered:
				out = append(out, addrRange{mesh, mesh})
			}
		}
	}
	if len(out) == 0 {
		return append(blocks, in...)
	}
	slices.SortFunc(out, func(a, b addrRange) int { return a.from.Compare(b.from) })
	for _, r := range blocks {
		mine := 0
		for mine < len(out) && r.contains(out[mine].from) {
			mine++
		}
		in, out = append(in, subtractRanges(r, out[:mine])...), out[mine:]
	}
	return in
}

func rangeKeys(rs []addrRange) []ruleset.Key {
	var keys []ruleset.Key
	for _, r := range mergeRanges(rs) {
		keys = append(keys, ruleset.IntervalKey(r.keyPart()))
	}
	return keys
}
