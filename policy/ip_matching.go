package policy

import (
	"net/netip"
	"slices"
)

// Contains reports whether a is in the block's CIDR and in none of its exceptions.
func (b IPBlock) Contains(a netip.Addr) bool {
	a = a.Unmap()
	return b.CIDR.Contains(a) && !slices.ContainsFunc(b.Except, func(e netip.Prefix) bool { return e.Contains(a) })
}

// NodeIPForMeshIP maps a node's mesh IP (its address inside the WireGuard mesh) to the node IP that CIDR rules with the
// given action should match instead. It returns the node's first IP of the same family, or the mesh IP itself if there
// is none.
//
// The mapping is needed because mesh IPs lie in the pod CIDRs, and a rule that is meant for nodes usually lists only
// the node network.
func (n Node) NodeIPForMeshIP(mesh netip.Addr, action Action) netip.Addr {
	for _, a := range n.IPsForAction(action) {
		if a.Is4() == mesh.Is4() {
			return a
		}
	}
	return mesh
}

// AllIPs returns all IPs of the node, including its mesh IPs.
func (n Node) AllIPs() []netip.Addr { return slices.Concat(n.Addresses, n.UnverifiedIPs, n.MeshIPs) }

// IPsForAction returns the IPs, other than mesh IPs, that rules with action a attribute to the node. IPs that appear
// only in the Node's status (n.UnverifiedIPs) could be forged, so they are included only for Deny rules.
func (n Node) IPsForAction(a Action) []netip.Addr {
	if a == Deny {
		return slices.Concat(n.Addresses, n.UnverifiedIPs)
	}
	return n.Addresses
}
