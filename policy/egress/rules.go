package egress

import (
	"maps"
	"net/netip"
	"slices"
)

// Rules is the input of a node's nftables rules. The zero value adds no rule.
type Rules struct {
	Node    string
	Objects []EgressGateway // from Resolve
	// LocalIPs holds the objects' addresses that are on this node's interfaces.
	LocalIPs []netip.Addr
	// InternalCIDRs is the result of InternalRanges.
	InternalCIDRs []netip.Prefix
	// RoutedPrefixes covers the allowed IPs that gateways have or may get on this node. The rules accept a packet from
	// these IPs through the tunnel only if it is a reply.
	RoutedPrefixes []netip.Prefix
	// Mark holds the bits of the packet mark that select the routes to gateways.
	Mark uint32
	// MisroutedDestinations has, for addresses in LocalIPs, the destinations to which this node's routing rules choose
	// another route for that source IP than for a pod's. The kernel routes before SNAT, so that traffic must be
	// dropped.
	MisroutedDestinations map[netip.Addr][]netip.Prefix
	// Outages only select the connections to log. They drop nothing, because a gateway may have an address that it
	// cannot advertise.
	Outages []Outage
}

// Outage is an IP family in which an accepted object has no working gateway.
type Outage struct {
	Object string
	IPv4   bool
}

// MisroutedOf returns the destinations of a served object that are misrouted from its source IPs, sorted and disjoint.
func (r Rules) MisroutedOf(o EgressGateway) []netip.Prefix {
	if len(r.MisroutedDestinations) == 0 || !r.Serves(o) {
		return nil
	}
	all := slices.Concat(r.MisroutedDestinations[o.SourceInFamilyOf(netip.IPv4Unspecified(), r.LocalIPs)], r.MisroutedDestinations[o.SourceInFamilyOf(netip.IPv6Unspecified(), r.LocalIPs)])
	return subtract(intersect(o.Routed(), all), r.InternalCIDRs)
}

// Serves reports whether this node is one of the gateways of an accepted object.
func (r Rules) Serves(o EgressGateway) bool { return o.Accepted() && slices.Contains(o.Nodes, r.Node) }

// LocalAddresses returns the sorted addresses that are both on a node's interfaces and in an object that the node
// serves.
func LocalAddresses(objects []EgressGateway, node string, interfaces []netip.Addr) (out []netip.Addr) {
	for _, o := range objects {
		if (Rules{Node: node}).Serves(o) {
			out = append(out, filter(o.Addresses, func(a netip.Addr) bool { return slices.Contains(interfaces, a) })...)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return slices.Compact(out)
}

// RoutedRanges returns the value of Rules.RoutedPrefixes. It includes the routes that are still in the kernel, so that
// a rule outlasts the allowed IPs that it restricts.
func RoutedRanges(objects []EgressGateway, routes map[string][]netip.Prefix) []netip.Prefix {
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
func (r Rules) Ineffective(o EgressGateway) []netip.Prefix {
	return filter(o.SpecDestinations, func(cidr netip.Prefix) bool {
		return contains(r.InternalCIDRs, cidr.Addr()) && len(subtract([]netip.Prefix{cidr}, r.InternalCIDRs)) == 0
	})
}

// State is a node's Rules with the pods to which they apply.
type State struct {
	Rules
	// SelectedPods maps a pod IP to the indexes of the Objects that select the pod, in ascending order. It has this node's
	// pods, and other nodes' pods for the objects that this node serves.
	SelectedPods map[netip.Addr][]int
}

// ObjectFor returns the object that applies to traffic from a pod IP to a destination, if any. For a
// destination with a conflict, that is the object's ConflictingPart.
func (s State) ObjectFor(pod, destination netip.Addr) (EgressGateway, bool) {
	for _, i := range s.SelectedPods[pod] {
		if contains(s.Objects[i].Destinations, destination) && !contains(s.InternalCIDRs, destination) {
			if contains(s.Objects[i].Conflicts, destination) {
				return s.Objects[i].ConflictingPart(), true
			}
			return s.Objects[i], true
		}
	}
	return EgressGateway{}, false
}

// ConflictAffects reports whether an object's conflicts drop traffic of a pod. They do not if earlier objects that
// select the pod cover them.
func (s State) ConflictAffects(object int, pod netip.Addr) bool {
	rest := s.Objects[object].Conflicts
	for _, i := range s.SelectedPods[pod] {
		if i == object {
			return slices.ContainsFunc(rest, func(p netip.Prefix) bool { return p.Addr().Is4() == pod.Is4() })
		}
		rest = subtract(rest, s.Objects[i].Destinations)
	}
	return false
}

// Ties returns the pairs of objects between which only their age decides the source IP of some pod. The first of each
// pair takes precedence.
func (s State) Ties() (pairs [][2]EgressGateway) {
	shareAPod := map[[2]int]bool{}
	for _, indexes := range s.SelectedPods {
		for n, i := range indexes {
			for _, j := range indexes[n+1:] {
				shareAPod[[2]int{i, j}] = true
			}
		}
	}
	for _, pair := range slices.SortedFunc(maps.Keys(shareAPod), func(a, b [2]int) int { return slices.Compare(a[:], b[:]) }) {
		a, b := s.Objects[pair[0]], s.Objects[pair[1]]
		if _, overlaps := firstOverlap(a.Destinations, b.Destinations); overlaps && b.Accepted() && comparePriority(a, b) == 0 && !slices.Equal(a.Addresses, b.Addresses) {
			pairs = append(pairs, [2]EgressGateway{a, b})
		}
	}
	return pairs
}
