package overlay

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"
)

const (
	// SiteLabel is the Node label that assigns a node to a site: a group of nodes that reach each other's IPs directly.
	// All nodes without the label form one site together.
	SiteLabel = "kith.network/site"
	// EndpointAnnotation is the Node annotation in which an operator sets a node's public address. Setting it makes the
	// node a hub, which relays traffic between sites.
	EndpointAnnotation = "mesh.kith.network/endpoint"
	// HubAnnotation is the Node annotation in which a hub's agent publishes the last valid value of EndpointAnnotation.
	// Other nodes use only this copy, so that a typo does not remove a hub.
	HubAnnotation = "kith.network/hub"
)

// maxHubs is the maximum number of hubs in a cluster. Each hub adds one address and one route on every node.
const maxHubs = 16

// A relay address consists of the prefix of RelayRange, hubBits that identify the hub, and nodeBits that identify the
// node.
const (
	hubBits  = 6
	nodeBits = 20
)

// RelayRange returns the range of the addresses at which nodes reach each other's WireGuard ports through a hub. It is
// part of the reserved range 240.0.0.0/4, and appears only inside the tunnel.
func RelayRange() netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{248}), 32-hubBits-nodeBits)
}

// IsRelayAddress reports whether an address is in RelayRange.
func IsRelayAddress(addr netip.Addr) bool { return RelayRange().Contains(addr) }

// ParseEndpoint parses an IP with an optional port. The port is the listen port of the first of the node's two
// WireGuard devices.
func ParseEndpoint(text string, defaultPort uint16) (netip.AddrPort, error) {
	text = strings.TrimSpace(text)
	endpoint, err := netip.ParseAddrPort(text)
	if addr, bareIPErr := netip.ParseAddr(text); bareIPErr == nil {
		endpoint, err = netip.AddrPortFrom(addr, defaultPort), nil
	}
	addr := endpoint.Addr().Unmap()
	switch {
	case err != nil:
		return netip.AddrPort{}, errors.New("it is not an IP address with an optional port")
	case !addr.IsGlobalUnicast() || addr.Zone() != "" || IsRelayAddress(addr):
		return netip.AddrPort{}, errors.New("it is not a routable unicast address")
	case endpoint.Port() == 0 || endpoint.Port() > maxPort:
		return netip.AddrPort{}, fmt.Errorf("the port must be from 1 to %d", maxPort)
	}
	return netip.AddrPortFrom(addr, endpoint.Port()), nil
}

// DesiredHub returns the value that the node's agent should publish in HubAnnotation: the parsed EndpointAnnotation. If
// EndpointAnnotation is invalid, it returns the current HubAnnotation unchanged.
func (n Node) DesiredHub(defaultPort uint16) string {
	if n.Endpoint == "" {
		return ""
	}
	endpoint, err := ParseEndpoint(n.Endpoint, defaultPort)
	if err != nil {
		return n.Hub
	}
	return endpoint.String()
}

// Hub is a node with a public endpoint, which relays tunnels between sites.
type Hub struct {
	Name      string
	Endpoint  netip.AddrPort // public endpoint of the hub's first WireGuard device
	relaySlot uint32
}

// Sites is the division of a cluster into sites, from one node's point of view. All nodes compute the same hubs and
// relay addresses from the same Node objects. The zero value is a cluster with one site.
type Sites struct {
	Hubs        []Hub // oldest first
	relaySlots  map[string]uint32
	remoteNodes map[string]bool // has an entry for each node in another site; true if both agents support sites
	problems    problemList
}

func hasMultipleSites(nodes []Node) bool {
	return slices.ContainsFunc(nodes, func(n Node) bool { return n.Labels[SiteLabel] != nodes[0].Labels[SiteLabel] })
}

// NewSites computes the sites as seen from the node named self. nodes must come from [Grant]. If two nodes hash to the
// same relay address, the older one keeps it.
func NewSites(self string, nodes []Node) Sites {
	own := slices.IndexFunc(nodes, func(n Node) bool { return n.Name == self })
	if own < 0 || !hasMultipleSites(nodes) {
		return Sites{}
	}
	site := nodes[own].Labels[SiteLabel]
	s := Sites{relaySlots: make(map[string]uint32, len(nodes)), remoteNodes: map[string]bool{}}
	nodeSlots, hubSlots := map[uint32]bool{}, map[uint32]bool{}
	for _, n := range slices.SortedFunc(slices.Values(nodes), compareOldestFirst) {
		s.relaySlots[n.Name] = allocateSlot(nodeSlots, n.Name, nodeBits)
		other := n.Labels[SiteLabel] != site
		if other {
			s.remoteNodes[n.Name] = n.NodeTraffic != "" && nodes[own].NodeTraffic != ""
		}
		if other && n.NodeTraffic == "" && n.SigningKey != "" {
			s.problems.add(SitesUnsupported, n.Name, "it is in another site, but its agent does not advertise support for sites")
		}
		if endpoint, ok := s.hubEndpoint(n, nodes); ok {
			s.Hubs = append(s.Hubs, Hub{Name: n.Name, Endpoint: endpoint, relaySlot: allocateSlot(hubSlots, n.Name, hubBits)})
		}
	}
	if len(s.Hubs) == 0 {
		s.problems.add(NoHub, "", "the cluster has several sites, but no hub")
	}
	return s
}

func compareOldestFirst(a, b Node) int {
	return cmp.Or(a.Created.Compare(b.Created), cmp.Compare(a.Name, b.Name))
}

// allocateSlot returns a number of the given bit width that is derived from name and not yet in taken, and adds it to
// taken.
func allocateSlot(taken map[uint32]bool, name string, bits int) uint32 {
	h := fnv.New32a()
	h.Write([]byte(name))
	mask := uint32(1)<<bits - 1
	slot := h.Sum32() & mask
	for taken[slot] {
		slot = (slot + 1) & mask
	}
	taken[slot] = true
	return slot
}

func (s *Sites) hubEndpoint(n Node, nodes []Node) (netip.AddrPort, bool) {
	if _, err := ParseEndpoint(n.Endpoint, 1); n.Endpoint != "" && err != nil {
		s.problems.add(HubEndpointInvalid, n.Name, "annotation %s is %.64q: %v", EndpointAnnotation, n.Endpoint, err)
	}
	endpoint, err := ParseEndpoint(n.Hub, 0)
	switch {
	case err != nil || n.NodeTraffic == "":
	case InPodCIDR(endpoint.Addr(), nodes):
		s.problems.add(HubEndpointInvalid, n.Name, "endpoint %s is in a pod CIDR", endpoint)
	case len(s.Hubs) == maxHubs:
		s.problems.add(HubEndpointInvalid, n.Name, "its endpoint is ignored because the cluster already has %d hubs", maxHubs)
	default:
		return endpoint, true
	}
	return netip.AddrPort{}, false
}

// InPodCIDR reports whether packets to an address would enter the tunnel as pod traffic.
func InPodCIDR(addr netip.Addr, nodes []Node) bool {
	return slices.ContainsFunc(nodes, func(n Node) bool {
		return slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(addr) })
	})
}

// IsRemote reports whether the named node is in a different site than this node, and both nodes' agents advertise
// support for sites.
func (s Sites) IsRemote(node string) bool { return s.remoteNodes[node] }

// InOtherSite reports whether a node's label puts it in another site, even if the agents do not advertise support for
// sites.
func (s Sites) InOtherSite(node string) bool {
	_, other := s.remoteNodes[node]
	return other
}

// Hub returns the named hub, and false if that node is not a hub.
func (s Sites) Hub(name string) (Hub, bool) {
	i := slices.IndexFunc(s.Hubs, func(h Hub) bool { return h.Name == name })
	if i < 0 {
		return Hub{}, false
	}
	return s.Hubs[i], true
}

// RelayAddress returns the address at which other nodes reach node through hub h.
func (s Sites) RelayAddress(h Hub, node string) netip.Addr { return h.relayAddress(s.relaySlots[node]) }

// RelayHub returns the name of the hub that relays packets to endpoint, or "" if the endpoint is direct.
func (s Sites) RelayHub(endpoint netip.AddrPort) string {
	for _, h := range s.Hubs {
		if h.relayPrefix().Contains(endpoint.Addr()) {
			return h.Name
		}
	}
	return ""
}

func (h Hub) relayAddress(slot uint32) netip.Addr {
	b := RelayRange().Addr().As4()
	binary.BigEndian.PutUint32(b[:], binary.BigEndian.Uint32(b[:])|h.relaySlot<<nodeBits|slot)
	return netip.AddrFrom4(b)
}

func (h Hub) relayPrefix() netip.Prefix { return netip.PrefixFrom(h.relayAddress(0), 32-nodeBits) }

// addRelayRoutes adds routes to the relay addresses that are reached through peer n, and returns them as its allowed
// IPs. A hub relays by ordinary IP forwarding between two of its peers, so WireGuard authenticates the sender, and the
// hub sees only the inner tunnel's ciphertext.
func (b *meshBuilder) addRelayRoutes(n *Node) (allowed []netip.Prefix) {
	if len(b.mesh.LocalPodCIDRs) == 0 {
		return nil
	}
	for _, h := range b.sites.Hubs {
		route := Route{Table: MeshTable, Src: b.sites.RelayAddress(h, b.local.Name)}
		switch h.Name {
		case n.Name:
			route.CIDR = h.relayPrefix()
		case b.local.Name:
			route.CIDR = hostPrefix(b.sites.RelayAddress(h, n.Name))
		default:
			continue
		}
		b.addRoute(n, route)
		allowed = append(allowed, route.CIDR)
	}
	return allowed
}

// addLocalRelayAddresses assigns this node's relay addresses, one per hub, to both WireGuard devices.
func (b *meshBuilder) addLocalRelayAddresses() {
	if len(b.mesh.LocalPodCIDRs) == 0 || len(b.sites.Hubs) == 0 {
		return
	}
	for _, h := range b.sites.Hubs {
		for i := range b.mesh.Lanes {
			b.mesh.Lanes[i].Addresses = append(b.mesh.Lanes[i].Addresses, b.sites.RelayAddress(h, b.local.Name))
		}
	}
	b.mesh.Fallbacks = append(b.mesh.Fallbacks, Fallback{CIDR: RelayRange(), Table: MeshTable})
}

// relayedMTU returns the MTU of a relayed route, whose WireGuard packets travel inside another tunnel with MTU direct.
// The result is rounded down, because WireGuard pads packets up to the device's MTU, which is larger than this route's.
func relayedMTU(direct int) int {
	mtu := direct - IPv4.tunnelOverhead()
	return max(mtu-mtu%wgPaddingMultiple, minMTU4)
}

// IgnoreRoaming returns a copy of m, the mesh read from the kernel, in which endpoints are adjusted so that Diff leaves
// roamed endpoints alone. WireGuard updates the endpoint of a peer in another site when a NAT changes it, and Diff
// would otherwise undo that update. With the copy, Diff sets such an endpoint only if the peer is new or
// Path.SendKeepalive requests it.
func (m Mesh) IgnoreRoaming(want Mesh, paths map[string]Path) Mesh {
	for lane := range m.Lanes {
		wanted := peersByKey(want.Lanes[lane].Peers)
		m.Lanes[lane].Peers = slices.Clone(m.Lanes[lane].Peers)
		for i := range m.Lanes[lane].Peers {
			have := &m.Lanes[lane].Peers[i]
			switch p := wanted[have.Key]; {
			case paths[p.Name].SendKeepalive[lane]:
				have.Endpoint = netip.AddrPort{}
			case paths[p.Name].Endpoints[lane].IsValid():
				have.Endpoint = p.Endpoint
			}
		}
	}
	return m
}
