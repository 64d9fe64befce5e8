// Package podrange decides which parts of the cluster's pod range must not be reached outside the tunnel. A Node that
// the agent has not seen may have a pod CIDR there, but so may a real host.
//
// Input: the cluster's address ranges, the validated Nodes, the API server's addresses and the node's routes. Output:
// the prefixes to guard, and the problem for lasting drops.
//
// Invariants:
//   - A network that the node has a specific route to is never guarded. A route for the whole range, or a wider one,
//     is not specific, because it would carry the packets for new pods.
//   - An address of the API server is never guarded.
//   - A Node with a refused pod CIDR cannot extend the guard to an arbitrary network.
//   - The mesh's routes, and those inside a Node's pod CIDR, exempt nothing and cause no dump of the routing tables.
//
// Out of scope: the pod CIDRs of known Nodes, which are always guarded, and the rules (policy/compile).
package podrange

import (
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/overlay"
)

// Cluster is what the guard depends on, apart from the node's routes.
type Cluster struct {
	Config *config.Config
	Bounds overlay.PodCIDRBounds
	Nodes  []overlay.Node // validated
	// ProxyRanges is the pod range of the node's kube-proxy. Unlike PodCIDRBounds.PodRanges, it never refuses a Node.
	ProxyRanges []netip.Prefix
	// APIServers are further addresses at which nodes reach the API server, such as a load balancer's.
	APIServers []netip.Addr
}

// GuardedAddresses has the addresses for which packets must not leave outside the tunnel. The fields do not overlap.
type GuardedAddresses struct {
	// Ranges are the addresses that only pods can have.
	Ranges []netip.Prefix
	// NextPodCIDRs may become pod CIDRs, but may have real hosts until then. They are guarded only while the agent would
	// miss a new Node.
	NextPodCIDRs []netip.Prefix
}

// homeNetworks is the range of most home and office networks. Many guides for kind and kubeadm also use it as the
// podSubnet, so it is no evidence that the range has only pods.
var homeNetworks = netip.MustParsePrefix("192.168.0.0/16")

// ownCIDRs returns this node's pod CIDRs.
func (c Cluster) ownCIDRs() []netip.Prefix {
	for _, n := range c.Nodes {
		if n.Name == c.Bounds.Self {
			return n.PodCIDRs
		}
	}
	return nil
}

// proxyRanges returns those of kube-proxy's ranges that contain a pod CIDR of this node. kube-proxy works with a wrong
// range too, and with the node's own pod CIDR as the range.
func (c Cluster) proxyRanges() []netip.Prefix {
	own := c.ownCIDRs()
	return slices.DeleteFunc(slices.Clone(c.ProxyRanges), func(r netip.Prefix) bool {
		return !slices.ContainsFunc(own, func(cidr netip.Prefix) bool { return isStrictSubnet(cidr, []netip.Prefix{r}) })
	})
}

// knownRanges returns the cluster's pod ranges from the best source that has any.
func (c Cluster) knownRanges() []netip.Prefix {
	if len(c.Bounds.PodRanges) > 0 {
		return c.Bounds.PodRanges
	}
	return c.proxyRanges()
}

// hasOnlyPods reports whether a prefix has no node, gateway, DNS server, Service or endpoint of the API server.
func (c Cluster) hasOnlyPods(p netip.Prefix) bool {
	bounds := c.Bounds
	bounds.PodRanges, bounds.LoadBalancers = nil, nil
	return bounds.AllowsPodCIDR(p, c.Nodes)
}

// podOnlyRanges returns those of the pod ranges that show no sign of other hosts.
func (c Cluster) podOnlyRanges(ranges []netip.Prefix) (all []netip.Prefix) {
	isConfigured := len(c.Config.PodCIDRs) > 0
	for _, r := range ranges {
		mayBeHomeNetwork := !isConfigured && r.Overlaps(homeNetworks)
		if !mayBeHomeNetwork && c.hasOnlyPods(r) {
			all = append(all, r)
		}
	}
	return all
}

// refusedBlocks returns the pod CIDRs that are refused for the range, but probably come from the allocator. Their nodes
// may run pods, because they know a larger range. A kubelet can request any CIDR, so the evidence must come from
// elsewhere: the CIDR is among the allocator's next blocks, or in kube-proxy's range.
func (c Cluster) refusedBlocks(blockBits int, next *netipx.IPSet) (refused []netip.Prefix) {
	if len(c.Bounds.PodRanges) == 0 {
		return nil
	}
	var proxyRanges []netip.Prefix
	if len(c.Config.PodCIDRs) == 0 { // podCIDRs may be narrow on purpose
		proxyRanges = c.podOnlyRanges(c.proxyRanges())
	}
	for _, n := range c.Nodes {
		for _, cidr := range n.RequestedPodCIDRs {
			if cidr.Bits() != blockBits || slices.ContainsFunc(c.Bounds.PodRanges, cidr.Overlaps) {
				continue
			}
			isPlausible := next.ContainsPrefix(cidr) || isStrictSubnet(cidr, proxyRanges)
			if isPlausible {
				refused = append(refused, c.podOnlyRanges([]netip.Prefix{cidr.Masked()})...)
			}
		}
	}
	return refused
}

// knownHosts returns the addresses of the nodes, the API server, and this node's gateways and DNS servers.
func (c Cluster) knownHosts() (hosts []netip.Prefix) {
	add := func(ips []netip.Addr) {
		for _, ip := range ips {
			hosts = append(hosts, netip.PrefixFrom(ip, ip.BitLen()))
		}
	}
	add(c.APIServers)
	for _, n := range c.Nodes {
		add(slices.Concat(n.Addresses, n.UnverifiedIPs, n.SecondaryIPs))
	}
	for _, r := range c.Bounds.ReservedRanges {
		hosts = append(hosts, r.Range)
	}
	return hosts
}

// isStrictSubnet reports whether one of the ranges contains network and is wider than it.
func isStrictSubnet(network netip.Prefix, ranges []netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Bits() < network.Bits() && r.Contains(network.Addr()) })
}

// without returns the prefixes without the networks.
func without(prefixes, networks []netip.Prefix) []netip.Prefix {
	var rest netipx.IPSetBuilder
	for _, p := range prefixes {
		rest.AddPrefix(p)
	}
	for _, network := range networks {
		rest.RemovePrefix(network)
	}
	return setOf(&rest).Prefixes()
}

func setOf(b *netipx.IPSetBuilder) *netipx.IPSet {
	set, _ := b.IPSet() // an error only names invalid prefixes, which the set omits
	return set
}
