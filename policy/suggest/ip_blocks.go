package suggest

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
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
			peers = append(peers, policy.Peer{Block: cs.blockOutsidePods(all)})
			wideningNotes = append(wideningNotes, fmt.Sprintf("%d addresses were seen: %s covers them", len(family), all))
			continue
		}
		for _, b := range blocks {
			peers = append(peers, policy.Peer{Block: &policy.IPBlock{CIDR: b}})
			if !b.IsSingleIP() {
				n := len(slices.DeleteFunc(slices.Clone(family), func(a netip.Addr) bool { return !b.Contains(a) }))
				wideningNotes = append(wideningNotes, fmt.Sprintf("%d addresses of %s were seen", n, b))
			}
		}
	}
	return peers, wideningNotes
}

// blockOutsidePods returns an ipBlock for network, without the pod range if that lies within it. Pods are selected by
// label instead.
func (cs *clusterSnapshot) blockOutsidePods(network netip.Prefix) *policy.IPBlock {
	except := slices.DeleteFunc(slices.Clone(cs.podRange), func(p netip.Prefix) bool {
		return !network.Contains(p.Addr()) || p.Bits() <= network.Bits()
	})
	return &policy.IPBlock{CIDR: network, Except: except}
}

// blocksOutsidePods returns the peers for all IPs outside the pod range, in the IP families whose pod range is known.
func (cs *clusterSnapshot) blocksOutsidePods() (peers []policy.Peer) {
	for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		if block := cs.blockOutsidePods(netip.PrefixFrom(family, 0)); len(block.Except) > 0 {
			peers = append(peers, policy.Peer{Block: block})
		}
	}
	return peers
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

// findPodRange sets the networks of current and future pods: the given ones, then the configured ones that contain no
// node, and an estimate for the remaining pods. A recorded IP never narrows them, because it may be that of a pod whose
// node was deleted.
func (cs *clusterSnapshot) findPodRange(req Request, traffic []*trafficGroup) {
	var outside []netip.Addr
	c := cs.Cluster
	// A pod without a node has a placeholder IP, so only the records have its real ones.
	c.Pods = slices.DeleteFunc(slices.Clone(c.Pods), func(p identity.Pod) bool { return p.Node == "" })
	for _, t := range traffic {
		for _, s := range t.samples {
			c.Pods = append(c.Pods, slices.DeleteFunc(slices.Clone(s.pods), isSummarized)...)
		}
	}
	widest := frontend.EstimatePodRange(c, nil)
	for _, network := range cs.nodeCIDRs {
		if covers(widest, network) {
			outside = append(outside, network.Addr())
		}
	}
	var known []netip.Prefix
	for _, p := range req.PodCIDRs {
		known = append(known, p.Masked())
	}
	for _, p := range req.ConfiguredPodCIDRs {
		// Many guides use 192.168.0.0/16, which can also contain the nodes' network.
		hasOtherHosts := slices.ContainsFunc(outside, p.Contains) || slices.ContainsFunc(cs.nodeAddresses(), p.Overlaps)
		if !hasOtherHosts && !slices.ContainsFunc(req.PodCIDRs, p.Overlaps) {
			known = append(known, p.Masked())
		}
	}
	cs.estimatedPodRange = slices.DeleteFunc(frontend.EstimatePodRange(c, outside), func(p netip.Prefix) bool { return slices.ContainsFunc(known, p.Overlaps) })
	cs.podRange = outermost(slices.Concat(known, cs.estimatedPodRange))
	certain := slices.Clone(req.PodCIDRs)
	for _, p := range c.Pods {
		if len(c.Nodes) == 0 && len(p.Addresses) > 0 {
			certain = append(certain, frontend.DefaultPodCIDR(p.Addresses[0]))
		}
	}
	cs.markUnknownPods(traffic, certain)
}

// markUnknownPods keeps the unknown IPs of the pod range from getting a rule, which would admit a later pod. Outside
// the networks that certainly have only pods, such an IP may also be a host's.
func (cs *clusterSnapshot) markUnknownPods(traffic []*trafficGroup, certain []netip.Prefix) {
	for _, t := range traffic {
		for _, e := range []endpoint{t.from, t.to} {
			if e.isExternal() && e.domain == "" && t.unattributedReason == "" && covers(cs.podRange, e.prefix()) {
				t.unattributedReason = "no pod is known to have had the address " + e.displayName()
				t.mayBeOutsideHost = !covers(certain, e.prefix())
			}
		}
	}
}

// covers reports whether one of the networks contains all of p.
func covers(networks []netip.Prefix, p netip.Prefix) bool {
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Overlaps(p) && n.Bits() <= p.Bits() })
}
