package egress

import (
	"net/netip"
	"slices"
)

// Rules is the input of a node's nftables rules. The zero value adds no rule.
type Rules struct {
	Node    string
	Objects []Object // from Resolve
	// Local holds the objects' addresses that are on this node's interfaces.
	Local []netip.Addr
	// Internal is the result of InternalRanges.
	Internal []netip.Prefix
	// Routed covers the allowed IPs that gateways have or may get on this node. The rules accept a packet from these
	// IPs through the tunnel only if it is a reply.
	Routed []netip.Prefix
	// Mark holds the bits of the packet mark that select the routes to gateways.
	Mark uint32
}

// Serves reports whether this node is one of the gateways of an accepted object.
func (r Rules) Serves(o Object) bool { return o.Accepted() && slices.Contains(o.Nodes, r.Node) }

// LocalAddresses returns the sorted addresses that are both on a node's interfaces and in an object that the node
// serves.
func LocalAddresses(objects []Object, node string, interfaces []netip.Addr) (out []netip.Addr) {
	for _, o := range objects {
		if (Rules{Node: node}).Serves(o) {
			out = append(out, filter(o.Addresses, func(a netip.Addr) bool { return slices.Contains(interfaces, a) })...)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return slices.Compact(out)
}

// RoutedRanges returns the value of Rules.Routed. It includes the routes that are still in the kernel, so that a rule
// outlasts the allowed IPs that it restricts.
func RoutedRanges(objects []Object, routes map[string][]netip.Prefix) []netip.Prefix {
	var all []netip.Prefix
	for _, o := range objects {
		if o.Accepted() {
			all = append(all, o.Destinations...)
		}
	}
	for _, prefixes := range routes {
		all = append(all, prefixes...)
	}
	return subtract(all, nil)
}

// Ineffective returns the entries of an object's spec.destinations that contain only internal addresses.
func (r Rules) Ineffective(o Object) []netip.Prefix {
	return filter(o.Listed, func(cidr netip.Prefix) bool {
		return contains(r.Internal, cidr.Addr()) && len(subtract([]netip.Prefix{cidr}, r.Internal)) == 0
	})
}

// State is a node's Rules with the pods to which they apply.
type State struct {
	Rules
	// Selected maps a pod IP to the indexes of the Objects that select the pod, in ascending order. It has this node's
	// pods, and other nodes' pods for the objects that this node serves.
	Selected map[netip.Addr][]int
}

// ObjectFor returns the object that applies to traffic from a pod IP to a destination, if any.
func (s State) ObjectFor(pod, destination netip.Addr) (Object, bool) {
	for _, i := range s.Selected[pod] {
		if contains(s.Objects[i].Destinations, destination) && !contains(s.Internal, destination) {
			return s.Objects[i], true
		}
	}
	return Object{}, false
}
