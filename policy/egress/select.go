package egress

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/phrase"
)

// Candidate is what a node knows about a Node that an object lists.
type Candidate struct {
	Health Health
	// Addresses are the objects' addresses that are on the candidate's interfaces.
	Addresses []netip.Addr
	// NodeIPs are the candidate's IPs that it has published for other purposes. It advertises one in Addresses only a
	// moment after an object has named it.
	NodeIPs  []netip.Addr
	Failures Failures
	Cordoned bool
	BootID   string // empty if it is unknown
}

// Select returns the gateway of each accepted object, by object name. candidates has the Nodes that exist, and previous
// is the last result. An object is missing from the result if none of its Nodes exists.
//
// A group of objects gets the first live node that has their addresses. It keeps that gateway until it fails or is
// cordoned, or until another live node has an address that it lacks. Earlier objects decide first.
func Select(objects []EgressGateway, candidates map[string]Candidate, previous map[string]string) map[string]string {
	groups := map[string][]EgressGateway{}
	for _, o := range objects {
		if o.Accepted() {
			groups[o.Group] = append(groups[o.Group], o)
		}
	}
	selected := map[string]string{}
	for _, group := range groups {
		nodes := filter(group[0].Nodes, func(node string) bool { _, exists := candidates[node]; return exists })
		if len(nodes) == 0 {
			continue
		}
		current := ""
		for _, o := range group {
			if slices.Contains(nodes, previous[o.Name]) {
				current = cmp.Or(current, previous[o.Name])
			}
		}
		gateway := selectNode(group, nodes, candidates, current)
		for _, o := range group {
			selected[o.Name] = gateway
		}
	}
	return selected
}

func selectNode(group []EgressGateway, nodes []string, candidates map[string]Candidate, current string) string {
	prefer := func(wanted func(node string) bool) {
		if rest := filter(nodes, wanted); len(rest) > 0 {
			nodes = rest
		}
	}
	health := func(node string) Health { return candidates[node].Health }
	if current != "" && !slices.ContainsFunc(nodes, func(node string) bool { return health(node) != Down }) {
		return current // this node's own network may be at fault
	}
	// A live node without the address still beats a dead one: it may have taken over a floating IP, which it cannot
	// advertise while the API server is unreachable.
	prefer(func(node string) bool { return health(node) != Down })
	if current != "" {
		prefer(func(node string) bool { return health(node) != Unknown || node == current })
	}
	for _, o := range group {
		for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			// The current gateway must not lose a race to advertise the address of a new object.
			prefer(func(node string) bool {
				return o.SourceInFamilyOf(family, candidates[node].Addresses).IsValid() || node == current && o.SourceInFamilyOf(family, candidates[node].NodeIPs).IsValid()
			})
		}
	}
	for _, o := range group {
		prefer(func(node string) bool { return candidates[node].Failures.Of(o) == "" })
	}
	prefer(func(node string) bool { return health(node) != AgentDown })
	prefer(func(node string) bool { return !candidates[node].Cordoned })
	prefer(func(node string) bool { return node == current })
	return nodes[0]
}

func filter[T any](all []T, wanted func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !wanted(v) })
}

// SourceInFamilyOf returns the source IP that a gateway with the given addresses uses for the object, in the IP family
// of addr. It is invalid if the gateway has none.
func (o EgressGateway) SourceInFamilyOf(addr netip.Addr, available []netip.Addr) netip.Addr {
	for _, source := range o.Addresses {
		if source.Is4() == addr.Is4() && o.HasDestinationsInFamilyOf(source) && slices.Contains(available, source) {
			return source
		}
	}
	return netip.Addr{}
}

// Path is how a node reaches the destinations of one object.
type Path struct {
	Gateway string
	BootID  string       // of the gateway
	Sources []netip.Addr // the gateway's source IP in each family whose traffic passes
	// Failure is why some or all traffic is dropped. It is empty if the path works.
	Failure string
	// Unconfirmed is set if the only failure is that the first ping is still outstanding.
	Unconfirmed bool
	// Undelivered is set if the only failure is one that the gateway reports. Some traffic may still pass.
	Undelivered bool
	// UnknownNodes are the names in spec.nodes that no Node has.
	UnknownNodes []string
}

// PathOf describes the path through the selected gateway, for a node with the given pod CIDRs.
func PathOf(o EgressGateway, gateway string, candidates map[string]Candidate, podCIDRs []netip.Prefix) Path {
	c := candidates[gateway]
	p := Path{Gateway: gateway, BootID: c.BootID}
	var missing []netip.Addr
	for _, cidr := range podCIDRs {
		if source := o.SourceInFamilyOf(cidr.Addr(), c.Addresses); source.IsValid() {
			p.Sources = append(p.Sources, source)
		} else {
			missing = append(missing, filter(o.Addresses, func(a netip.Addr) bool { return a.Is4() == cidr.Addr().Is4() && o.HasDestinationsInFamilyOf(a) })...)
		}
	}
	dead := filter(o.Nodes, func(node string) bool { return candidates[node].Health == Down })
	p.UnknownNodes = filter(o.Nodes, func(node string) bool { _, exists := candidates[node]; return !exists })
	switch {
	case !o.Accepted():
		return Path{Failure: "it is rejected: " + o.Message}
	case gateway == "":
		p.Failure = fmt.Sprintf("none of the Nodes %v exists", o.Nodes)
	case c.Health == Down:
		p.Sources, p.Failure = nil, fmt.Sprintf("no gateway responds through the tunnel: %v", dead)
	case len(missing) > 0:
		p.Failure = p.explainMissing(o, missing, candidates)
		if len(dead) > 0 {
			p.Failure = fmt.Sprintf("no response from %v, and %s", dead, p.Failure)
		}
	case len(podCIDRs) == 0:
		p.Failure = "this node has no pod CIDR; check that its Node exists"
	case len(p.Sources) == 0:
		p.Failure = "the node's pods have no IP family in common with its addresses and destinations"
	case c.Failures.Of(o) != "":
		p.Failure, p.Undelivered = c.Failures.Of(o).describe(gateway), true
	case c.Health == Unknown:
		p.Failure, p.Unconfirmed = fmt.Sprintf("gateway %s has not responded yet", gateway), true
	}
	return p
}

// explainMissing returns the failure of a path whose gateway lacks the given addresses.
func (p Path) explainMissing(o EgressGateway, missing []netip.Addr, candidates map[string]Candidate) string {
	text := fmt.Sprintf("gateway %s has none of the addresses %v on an interface", p.Gateway, missing)
	if len(p.Sources) > 0 {
		text += ", so only " + phrase.Family(p.Sources[0]) + " traffic passes"
	}
	owners := filter(o.Nodes, func(node string) bool {
		return candidates[node].Health != Down && o.SourceInFamilyOf(missing[0], candidates[node].Addresses).IsValid()
	})
	switch {
	case len(owners) > 0 && o.Group != o.Name:
		text += fmt.Sprintf("; %s has one, but the gateway is shared with EgressGateway %s, because destinations overlap", owners[0], o.Group)
	case len(owners) > 0 && len(p.Sources) > 0:
		text += fmt.Sprintf("; %s has one, but both IP families use one gateway", owners[0])
	}
	return text
}

// Unassigned returns the object's addresses that no listed node has, in the IP families in which the given node has no
// address. The result is empty for the standby of a floating IP, because another node has that IP.
func Unassigned(o EgressGateway, node string, candidates map[string]Candidate) []netip.Addr {
	return filter(o.Addresses, func(a netip.Addr) bool {
		assigned := slices.ContainsFunc(o.Nodes, func(other string) bool { return slices.Contains(candidates[other].Addresses, a) })
		return !assigned && o.HasDestinationsInFamilyOf(a) && !o.SourceInFamilyOf(a, candidates[node].Addresses).IsValid()
	})
}

// Routes returns the prefixes to route to each selected gateway, by node name.
func Routes(objects []EgressGateway, selected map[string]string, internal []netip.Prefix) map[string][]netip.Prefix {
	routes := map[string][]netip.Prefix{}
	for _, o := range objects {
		if gateway := selected[o.Name]; gateway != "" {
			routes[gateway] = append(routes[gateway], o.Routed()...)
		}
	}
	for gateway, all := range routes {
		routes[gateway] = subtract(all, internal)
	}
	return routes
}

// SelectionOf recovers the result of Select from the routes that a previous agent left in the kernel.
func SelectionOf(objects []EgressGateway, routes map[string][]netip.Prefix) map[string]string {
	selected := map[string]string{}
	for gateway, all := range routes {
		all = subtract(all, nil)
		for _, o := range objects {
			if _, overlaps := firstOverlap(o.Routed(), all); overlaps && slices.Contains(o.Nodes, gateway) {
				selected[o.Name] = max(selected[o.Name], gateway) // independent of the map's order
			}
		}
	}
	return selected
}
