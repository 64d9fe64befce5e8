package least

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

const (
	// minAddrsPerBlock is the minimum number of IPs in one /24 or /64 that are merged into a single CIDR.
	minAddrsPerBlock = 3
	// maxBlocks is the maximum number of CIDRs per IP family in one rule. A rule that needs more allows 0.0.0.0/0 or
	// ::/0 instead.
	maxBlocks = 20
)

// blockPeers returns ipBlock peers for the endpoints that are not workloads, and a note for each CIDR that allows more
// than was recorded.
func (cs *clusterSnapshot) blockPeers(peerGroup []*peerPorts) (peers []policy.Peer, wideningNotes []string) {
	var addresses []netip.Addr
	for _, n := range peerGroup {
		isCovered := slices.ContainsFunc(peerGroup, func(o *peerPorts) bool {
			return o.network.Contains(n.address) && (!n.network.IsValid() || o.network.Bits() < n.network.Bits())
		})
		switch {
		case n.workload != nil || isCovered:
		case n.network.IsValid():
			peers = append(peers, policy.Peer{Block: cs.blockOutsidePods(n.network)})
			wideningNotes = append(wideningNotes, fmt.Sprintf("the history merged many addresses into %s", n.network))
		case !slices.Contains(addresses, n.address):
			addresses = append(addresses, n.address)
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	for _, isIPv4 := range []bool{true, false} {
		family := slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return a.Is4() != isIPv4 })
		blocks := aggregateAddrs(family)
		if len(blocks) > maxBlocks {
			all := netip.PrefixFrom(netip.IPv6Unspecified(), 0)
			if isIPv4 {
				all = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
			}
			peers = append(peers, policy.Peer{Block: &policy.Block{CIDR: all, Except: cs.podRangeException(family)}})
			wideningNotes = append(wideningNotes, fmt.Sprintf("%d addresses were seen: %s covers them", len(family), all))
			continue
		}
		for _, b := range blocks {
			peers = append(peers, policy.Peer{Block: &policy.Block{CIDR: b}})
			if !b.IsSingleIP() {
				n := len(slices.DeleteFunc(slices.Clone(family), func(a netip.Addr) bool { return !b.Contains(a) }))
				wideningNotes = append(wideningNotes, fmt.Sprintf("%d addresses of %s were seen", n, b))
			}
		}
	}
	return peers, wideningNotes
}

// blockOutsidePods returns an ipBlock for network, without the pod range if that is known and lies within it.
func (cs *clusterSnapshot) blockOutsidePods(network netip.Prefix) *policy.Block {
	except := slices.DeleteFunc(cs.podRangeException([]netip.Addr{network.Addr()}), func(p netip.Prefix) bool {
		return !network.Contains(p.Addr()) || p.Bits() <= network.Bits()
	})
	return &policy.Block{CIDR: network, Except: except}
}

// aggregateAddrs returns one prefix per IP, but merges minAddrsPerBlock or more IPs of one /24 or /64 into their
// narrowest common prefix.
func aggregateAddrs(sorted []netip.Addr) (blocks []netip.Prefix) {
	for len(sorted) > 0 {
		first := sorted[0]
		subnetBits := 24
		if first.Is6() {
			subnetBits = 64
		}
		network, err := first.Prefix(subnetBits)
		n := slices.IndexFunc(sorted, func(a netip.Addr) bool { return err != nil || !network.Contains(a) })
		if n < 0 {
			n = len(sorted)
		}
		inSubnet := sorted[:max(n, 1)]
		if len(inSubnet) < minAddrsPerBlock {
			for _, a := range inSubnet {
				blocks = append(blocks, netip.PrefixFrom(a, a.BitLen()))
			}
		} else {
			blocks = append(blocks, commonPrefix(inSubnet[0], inSubnet[len(inSubnet)-1]))
		}
		sorted = sorted[len(inSubnet):]
	}
	return blocks
}

// commonPrefix returns the narrowest prefix that contains two IPs of one family.
func commonPrefix(a, b netip.Addr) netip.Prefix {
	for bits := a.BitLen(); bits > 0; bits-- {
		if p, err := a.Prefix(bits); err == nil && p.Contains(b) {
			return p
		}
	}
	return netip.PrefixFrom(a, 0).Masked()
}

// podRangeException returns the "except" list for a /0 ipBlock: one prefix that covers all pod CIDRs. Pods are excluded
// because they are selected by label instead. It returns nil if the prefix contains any IP in seen.
func (cs *clusterSnapshot) podRangeException(seen []netip.Addr) []netip.Prefix {
	var whole netip.Prefix
	for _, n := range cs.Nodes {
		for _, c := range n.PodCIDRs {
			switch {
			case c.Addr().Is4() != seen[0].Is4():
			case !whole.IsValid():
				whole = c.Masked()
			default:
				both := commonPrefix(whole.Addr(), c.Addr())
				whole = netip.PrefixFrom(both.Addr(), min(both.Bits(), whole.Bits(), c.Bits())).Masked()
			}
		}
	}
	if !whole.IsValid() || slices.ContainsFunc(seen, whole.Contains) {
		return nil
	}
	return []netip.Prefix{whole}
}
