package least

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

const (
	// neighbours of one small network are worth a block for all.
	neighbours = 3
	// everywhere is how many blocks stand for clients or servers anywhere.
	everywhere = 20
)

// blockPeers returns peers for the addresses among the parties, and says where they contain more than was seen.
func (w *world) blockPeers(alike []*need) (peers []policy.Peer, wider []string) {
	var addresses []netip.Addr
	for _, n := range alike {
		if n.workload == nil && !slices.Contains(addresses, n.address) {
			addresses = append(addresses, n.address)
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	for _, four := range []bool{true, false} {
		family := slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return a.Is4() != four })
		blocks := narrow(family)
		if len(blocks) > everywhere {
			all := netip.PrefixFrom(netip.IPv6Unspecified(), 0)
			if four {
				all = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
			}
			peers = append(peers, policy.Peer{Block: &policy.Block{CIDR: all, Except: w.podRange(family)}})
			wider = append(wider, fmt.Sprintf("%d addresses were seen: %s covers them", len(family), all))
			continue
		}
		for _, b := range blocks {
			peers = append(peers, policy.Peer{Block: &policy.Block{CIDR: b}})
			if !b.IsSingleIP() {
				n := len(slices.DeleteFunc(slices.Clone(family), func(a netip.Addr) bool { return !b.Contains(a) }))
				wider = append(wider, fmt.Sprintf("%d addresses of %s were seen", n, b))
			}
		}
	}
	return peers, wider
}

// narrow returns each address, but one block for several of a small network: the narrowest that contains them.
func narrow(sorted []netip.Addr) (blocks []netip.Prefix) {
	for len(sorted) > 0 {
		first := sorted[0]
		small := 24
		if first.Is6() {
			small = 64
		}
		network, err := first.Prefix(small)
		n := slices.IndexFunc(sorted, func(a netip.Addr) bool { return err != nil || !network.Contains(a) })
		if n < 0 {
			n = len(sorted)
		}
		some := sorted[:max(n, 1)]
		if len(some) < neighbours {
			for _, a := range some {
				blocks = append(blocks, netip.PrefixFrom(a, a.BitLen()))
			}
		} else {
			blocks = append(blocks, around(some[0], some[len(some)-1]))
		}
		sorted = sorted[len(some):]
	}
	return blocks
}

// around returns the narrowest block that contains two addresses of one family.
func around(a, b netip.Addr) netip.Prefix {
	for bits := a.BitLen(); bits > 0; bits-- {
		if p, err := a.Prefix(bits); err == nil && p.Contains(b) {
			return p
		}
	}
	return netip.PrefixFrom(a, 0).Masked()
}

// podRange returns the block of all pods' addresses, as a hole in one that stands for everybody: pods are selected by their labels.
// There is none if it would contain an address that was seen.
func (w *world) podRange(seen []netip.Addr) []netip.Prefix {
	var whole netip.Prefix
	for _, n := range w.Nodes {
		for _, c := range n.PodCIDRs {
			switch {
			case c.Addr().Is4() != seen[0].Is4():
			case !whole.IsValid():
				whole = c.Masked()
			default:
				both := around(whole.Addr(), c.Addr())
				whole = netip.PrefixFrom(both.Addr(), min(both.Bits(), whole.Bits(), c.Bits())).Masked()
			}
		}
	}
	if !whole.IsValid() || slices.ContainsFunc(seen, whole.Contains) {
		return nil
	}
	return []netip.Prefix{whole}
}
