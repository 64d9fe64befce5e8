// Package podrange decides which parts of the cluster's pod range must not be reached outside the tunnel. A Node that
// the agent has not seen may have a pod CIDR there, but so may a real host.
//
// Input: the cluster's address ranges, the validated Nodes, and the node's routes. Output: the prefixes to guard.
//
// Invariants:
//   - A network that the node has a specific route to is never guarded. A route is specific if it is narrower than
//     the pod range and not part of a Node's pod CIDR. A route for the whole range, or a wider one, would carry the
//     packets for new pods.
//   - The mesh's routes, and those inside a Node's pod CIDR, exempt nothing and cause no dump of the routing tables.
//
// Out of scope: the pod CIDRs of known Nodes, which are always guarded, and the rules (policy/compile).
package podrange

import (
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/overlay"
)

// homeNetworks is the range of most home and office networks. Many guides for kind and kubeadm also use it as the
// podSubnet, so it is no evidence that the range has only pods.
var homeNetworks = netip.MustParsePrefix("192.168.0.0/16")

// rangesWithoutHosts returns the cluster's pod ranges that show no sign of other hosts.
func rangesWithoutHosts(cfg *config.Config, bounds overlay.Bounds, nodes []overlay.Node) (all []netip.Prefix) {
	isConfigured := len(cfg.PodCIDRs) > 0
	for _, r := range bounds.Within {
		mayBeHomeNetwork := !isConfigured && r.Overlaps(homeNetworks)
		if !mayBeHomeNetwork && bounds.Fits(r, nodes) {
			all = append(all, r)
		}
	}
	return all
}

// nodeIPsIn returns the nodes' external and secondary IPs in the ranges.
func nodeIPsIn(ranges []netip.Prefix, nodes []overlay.Node) (hosts []netip.Prefix) {
	for _, n := range nodes {
		for _, ip := range slices.Concat(n.Addresses, n.Stated, n.Secondary) {
			if host := netip.PrefixFrom(ip, ip.BitLen()); isNarrowerPart(host, ranges) {
				hosts = append(hosts, host)
			}
		}
	}
	return hosts
}

// isNarrowerPart reports whether one of the ranges contains network and is wider than it.
func isNarrowerPart(network netip.Prefix, ranges []netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Bits() < network.Bits() && r.Contains(network.Addr()) })
}

// withoutNetworks returns the ranges without those of the networks that are a narrower part of one.
func withoutNetworks(ranges, networks []netip.Prefix) []netip.Prefix {
	var rest netipx.IPSetBuilder
	for _, r := range ranges {
		rest.AddPrefix(r)
	}
	for _, network := range networks {
		if isNarrowerPart(network, ranges) {
			rest.RemovePrefix(network)
		}
	}
	set, _ := rest.IPSet() // an error only names invalid prefixes, which the set omits
	return set.Prefixes()
}
