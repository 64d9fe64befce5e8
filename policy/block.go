package policy

import (
	"net/netip"
	"slices"
)

// Contains reports whether a is in the block's CIDR and in none of its exceptions.
func (b Block) Contains(a netip.Addr) bool {
	a = a.Unmap()
	if !b.CIDR.Contains(a) {
		return false
	}
	for _, e := range b.Except {
		if e.Contains(a) {
			return false
		}
	}
	return true
}

// Behind returns the IP that CIDR rules with the given action match in place of mesh, one of the node's mesh IPs: the
// node's first IP of the same family, or mesh itself if there is none. Mesh IPs lie in the pod CIDRs, which the author
// of a rule for the node network would not think to list.
func (n Node) Behind(mesh netip.Addr, action Action) netip.Addr {
	for _, a := range n.KnownBy(action) {
		if a.Is4() == mesh.Is4() {
			return a
		}
	}
	return mesh
}

// All returns all IPs of the node, including its mesh IPs.
func (n Node) All() []netip.Addr { return slices.Concat(n.Addresses, n.Stated, n.Mesh) }

// KnownBy returns the IPs, other than mesh IPs, by which rules with action a match the node. IPs that appear only in
// the Node's status could be forged, so only Deny rules match them.
func (n Node) KnownBy(a Action) []netip.Addr {
	if a == Deny {
		return slices.Concat(n.Addresses, n.Stated)
	}
	return n.Addresses
}
