package manifest

import (
	"fmt"
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// assignPlaceholderIPs gives each pod without an IP one placeholder IP per family, and returns the number of such pods.
// The IPs come from the pod CIDRs of the pod's node, or else from the parts of podCIDRs that belong to no node.
//
// When two versions of the manifests are compared, other holds the other version. A pod then gets the same IP in both,
// and never an IP that belongs to something else in the other version.
func (o *objectSet) assignPlaceholderIPs(podCIDRs []netip.Prefix, other *objectSet) (int, error) {
	a := ipAllocator{taken: map[netip.Addr]bool{}, next: map[netip.Prefix]netip.Addr{}}
	byNode := map[string][]netip.Prefix{}
	for _, n := range o.cluster.Nodes {
		byNode[n.Name] = n.PodCIDRs
	}
	a.reserveAll(o)
	counterparts := map[identity.PodKey]parsedPod{}
	for _, p := range other.pods {
		if !slices.ContainsFunc(slices.Concat(p.Addresses, p.replicaIPs), func(address netip.Addr) bool { return a.taken[address] }) {
			counterparts[p.Key()] = p
		}
	}
	a.reserveAll(other)
	allNodes := slices.Concat(o.cluster.Nodes, other.cluster.Nodes)
	added := 0
	for i := range o.pods {
		p := &o.pods[i]
		if len(p.Addresses) > 0 || p.hostNetwork || p.finished {
			continue
		}
		cidrs, nodes := byNode[p.node], []policy.Node(nil)
		if len(cidrs) == 0 {
			cidrs, nodes = podCIDRs, allNodes
		}
		same := counterparts[p.Key()]
		if same.node != p.node && len(byNode[p.node]) > 0 {
			same = parsedPod{} // the pod moved to a node with a different pod CIDR
		}
		p.Addresses = a.reuseOrAllocate(same.Addresses, cidrs, nodes)
		if p.replicated {
			p.replicaIPs = a.reuseOrAllocate(same.replicaIPs, cidrs, nodes)
		}
		if len(p.Addresses) == 0 && p.fromAPIServer {
			continue
		}
		if len(p.Addresses) == 0 {
			return added, fmt.Errorf("assign an IP to pod %s: no free address in %v", p.Key(), cidrs)
		}
		added++
	}
	return added, nil
}

// ipAllocator allocates unused placeholder IPs.
type ipAllocator struct {
	taken map[netip.Addr]bool
	next  map[netip.Prefix]netip.Addr
}

func (a *ipAllocator) reserve(all []netip.Addr) {
	for _, address := range all {
		a.taken[address] = true
	}
}

func (a *ipAllocator) reserveAll(o *objectSet) {
	for _, n := range o.cluster.Nodes {
		a.reserve(n.AllIPs())
	}
	for _, p := range o.pods {
		a.reserve(slices.Concat(p.Addresses, p.hostIPs, p.replicaIPs))
	}
}

// reuseOrAllocate returns existing if it is not empty. Otherwise it allocates one IP from each of cidrs that has a free
// one.
func (a *ipAllocator) reuseOrAllocate(existing []netip.Addr, cidrs []netip.Prefix, nodes []policy.Node) []netip.Addr {
	if len(existing) > 0 {
		return existing
	}
	var out []netip.Addr
	for _, cidr := range cidrs {
		if address, ok := a.allocate(cidr, nodes); ok {
			out = append(out, address)
		}
	}
	return out
}

// allocate returns the next unused IP of cidr that is outside the pod CIDRs of nodes.
func (a *ipAllocator) allocate(cidr netip.Prefix, nodes []policy.Node) (netip.Addr, bool) {
	address, started := a.next[cidr]
	if !started {
		address = cidr.Masked().Addr().Next()
	}
	for cidr.Contains(address) {
		switch end, inside := endOfNodeCIDR(address, nodes); {
		case inside:
			address = end.Next()
		case a.taken[address]:
			address = address.Next()
		default:
			a.taken[address] = true
			a.next[cidr] = address.Next()
			return address, true
		}
	}
	a.next[cidr] = address
	return netip.Addr{}, false
}

// endOfNodeCIDR returns the last IP of the node pod CIDR that contains a, and whether there is such a CIDR.
func endOfNodeCIDR(a netip.Addr, nodes []policy.Node) (netip.Addr, bool) {
	for _, n := range nodes {
		for _, cidr := range n.PodCIDRs {
			if cidr.Contains(a) {
				return netipx.PrefixLastIP(cidr), true
			}
		}
	}
	return netip.Addr{}, false
}
