package frontend

import (
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/policy"
)

// EstimatePodRange returns the networks from which current and future pods get their IPs. No API object has the
// cluster's pod range, so it widens each node's pod CIDR to the /16 or /56 that holds 256 nodes by default. It stops
// short of the nodes' IPs and of the IPs in outside. Without pod CIDRs, it starts from the pods' IPs.
func EstimatePodRange(c policy.Cluster, outside []netip.Addr) []netip.Prefix {
	var known []netip.Prefix
	var avoided, estimate netipx.IPSetBuilder
	outside = slices.Clone(outside)
	for _, n := range c.Nodes {
		known, outside = append(known, n.PodCIDRs...), append(outside, n.IPsForAction(policy.Deny)...)
	}
	if len(known) == 0 {
		for _, p := range c.Pods {
			for _, a := range p.Addresses {
				known = append(known, netip.PrefixFrom(a, a.BitLen()))
			}
		}
		outside = slices.DeleteFunc(outside, func(a netip.Addr) bool { return slices.ContainsFunc(known, DefaultPodCIDR(a).Overlaps) })
	}
	for _, a := range outside {
		avoided.Add(a)
	}
	avoid := setOf(&avoided)
	for _, cidr := range known {
		bits := 16
		if cidr.Addr().Is6() {
			bits = 56
		}
		for bits < cidr.Bits() && avoid.OverlapsPrefix(netip.PrefixFrom(cidr.Addr(), bits).Masked()) {
			bits++
		}
		estimate.AddPrefix(netip.PrefixFrom(cidr.Addr(), min(bits, cidr.Bits())).Masked())
	}
	return setOf(&estimate).Prefixes()
}

// DefaultPodCIDR returns the pod CIDR of default size around a. If that CIDR contains a pod, a is no outside host.
func DefaultPodCIDR(a netip.Addr) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(a, 64).Masked()
	}
	return netip.PrefixFrom(a, 24).Masked()
}

func setOf(b *netipx.IPSetBuilder) *netipx.IPSet {
	set, _ := b.IPSet() // an error only names invalid input, which the set omits
	return set
}
