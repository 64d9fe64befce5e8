package podrange

import (
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/overlay"
)

// kube-controller-manager divides its range into blocks of one size, and gives each Node the first free block after the
// one that it assigned last. After a restart, and at the end of the range, it continues with the range's first block
// (AllocateNext in pkg/controller/nodeipam/ipam/cidrset).
const (
	// blocksAhead is the number of blocks after the last assigned one that count as next.
	blocksAhead = 32
	// groupBits gives the size of a group of blocks. With the default sizes, a group is a /16 or a /56.
	groupBits = 8
)

// allocator predicts the pod CIDRs of future Nodes in one IP family.
type allocator struct {
	blockBits     int            // the prefix length of this node's pod CIDR; a kubelet cannot choose that for other nodes
	assignedCIDRs []netip.Prefix // sorted
	ranges        []netip.Prefix // empty if unknown
	// hasOnlyPods reports whether a prefix shows no sign of hosts other than pods.
	hasOnlyPods func(netip.Prefix) bool
}

func newAllocator(own netip.Prefix, ranges []netip.Prefix, nodes []overlay.Node) allocator {
	a := allocator{blockBits: own.Bits(), ranges: ranges}
	for _, n := range nodes {
		for _, cidr := range n.PodCIDRs {
			if cidr.Addr().Is4() == own.Addr().Is4() {
				a.assignedCIDRs = append(a.assignedCIDRs, cidr)
			}
		}
	}
	slices.SortFunc(a.assignedCIDRs, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
	return a
}

// groupOf returns the group that contains an address.
func (a allocator) groupOf(addr netip.Addr) netip.Prefix {
	return netip.PrefixFrom(addr, max(a.blockBits-groupBits, 1)).Masked()
}

// nextBlocks returns the addresses from which the allocator will take the next pod CIDRs. They include assigned ones.
func (a allocator) nextBlocks() *netipx.IPSet {
	var next netipx.IPSetBuilder
	for rest := a.assignedCIDRs; len(rest) > 0; {
		group, count := a.groupOf(rest[0].Addr()), 1
		for count < len(rest) && group.Contains(rest[count].Addr()) {
			count++
		}
		next.AddSet(a.nextBlocksOfGroup(rest[0], rest[count-1]))
		rest = rest[count:]
	}
	return setOf(&next)
}

// nextBlocksOfGroup returns the next blocks around the lowest and the highest pod CIDR of a group.
func (a allocator) nextBlocksOfGroup(lowest, highest netip.Prefix) *netipx.IPSet {
	var next netipx.IPSetBuilder
	group, last := a.groupOf(lowest.Addr()), a.endOfBlocksAfter(highest.Addr())
	i := slices.IndexFunc(a.ranges, lowest.Overlaps)
	if i < 0 {
		next.AddRange(netipx.IPRangeFrom(a.estimateRange(lowest, group).Addr(), last))
		return setOf(&next)
	}
	podRange := a.ranges[i]
	end := netipx.PrefixLastIP(podRange)
	next.AddRange(netipx.IPRangeFrom(group.Addr(), last))
	next.AddRange(netipx.IPRangeFrom(podRange.Addr(), a.endOfBlocksAfter(podRange.Addr())))
	var allowed netipx.IPSetBuilder
	allowed.AddPrefix(podRange)
	if a.isHalfFull(podRange) { // an administrator may enlarge the range at any time
		allowed.AddRange(netipx.IPRangeFrom(end, a.endOfBlocksAfter(end)))
	}
	next.Intersect(setOf(&allowed))
	return setOf(&next)
}

// estimateRange returns the widest part of the group that contains the pod CIDR and shows no sign of other hosts.
func (a allocator) estimateRange(cidr, group netip.Prefix) netip.Prefix {
	for bits := group.Bits(); bits < cidr.Bits(); bits++ {
		if wider := netip.PrefixFrom(cidr.Addr(), bits).Masked(); a.hasOnlyPods(wider) {
			return wider
		}
	}
	return cidr
}

func (a allocator) isHalfFull(podRange netip.Prefix) bool {
	const maxRangeBits = 20 // no cluster has that many Nodes
	used := 0
	for _, cidr := range a.assignedCIDRs {
		if podRange.Overlaps(cidr) {
			used++
		}
	}
	return 2*used >= 1<<min(max(a.blockBits-podRange.Bits(), 0), maxRangeBits)
}

// endOfBlocksAfter returns the last address of the blocksAhead blocks that follow the block of addr.
func (a allocator) endOfBlocksAfter(addr netip.Addr) netip.Addr {
	end := netipx.PrefixLastIP(netip.PrefixFrom(addr, a.blockBits))
	for i := 0; i < blocksAhead && end.Next().IsValid(); i++ {
		end = netipx.PrefixLastIP(netip.PrefixFrom(end.Next(), a.blockBits))
	}
	return end
}
