package overlay

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// Compute returns the mesh that this node should be part of. The nodes' CIDRs are as Grant gave them.
func Compute(local Local, nodes []Node, claims []claim.Claim, paths map[string]Path) (Mesh, []Problem) {
	c := newComputation(local, nodes, claims)
	c.paths = paths
	for _, n := range c.nodes {
		for _, cidr := range n.PodCIDRs {
			c.grants.add(cidr, n.Name)
		}
	}
	c.addSelf()
	c.addRelaySelf()
	for i := range c.nodes {
		if c.nodes[i].Name != local.Name {
			c.addRemote(&c.nodes[i])
		}
	}
	c.addRules()
	c.mesh.Sort()
	c.problems = append(c.problems, c.sites.problems...)
	return c.mesh, slices.Compact(c.problems.sorted())
}

// computation holds what Compute knows half-way: who owns which CIDR and key.
type computation struct {
	local    Local
	nodes    []Node       // the order in which contested claims are granted
	own      []netip.Addr // this node's
	claims   map[string]claim.Claim
	paths    map[string]Path
	grants   grants
	keys     map[claim.Key]string
	outer    Family
	mesh     Mesh
	problems problems

	routing    Routing
	sites      Sites
	vouched    []netip.Addr            // this node's
	advertised string                  // by this node, in NodeTrafficAnnotation
	claimants  map[netip.Addr][]string // of node addresses; nil if this node accepts no node traffic
}

func newComputation(local Local, nodes []Node, claims []claim.Claim) *computation {
	c := &computation{
		local:  local,
		nodes:  slices.Clone(nodes),
		claims: make(map[string]claim.Claim, len(claims)),
		keys:   make(map[claim.Key]string, len(nodes)),
	}
	slices.SortFunc(c.nodes, byAge)
	for _, claim := range claims {
		c.claims[claim.Node] = claim
	}
	if self, ok := c.self(); ok {
		c.own, c.vouched, c.advertised = self.Underlay(), self.Vouched(), self.NodeTraffic
	}
	if local.Routing != nil {
		c.routing = *local.Routing
	}
	if c.routing.AcceptsNodeTraffic(local.Name, nodes) {
		c.claimants = c.addressClaimants()
	}
	c.sites = NewSites(local.Name, nodes)
	c.outer = c.underlayFamily()
	return c
}

func (c *computation) self() (Node, bool) {
	i := slices.IndexFunc(c.nodes, func(n Node) bool { return n.Name == c.local.Name })
	if i < 0 {
		return Node{}, false
	}
	return c.nodes[i], true
}

func (c *computation) underlayFamily() Family {
	if c.local.Underlay != Auto {
		return c.local.Underlay
	}
	if len(c.own) > 0 {
		return FamilyOf(c.own[0])
	}
	return IPv4
}

func (c *computation) addSelf() {
	for i := range c.mesh.Lanes {
		c.mesh.Lanes[i] = Lane{
			Device:     c.local.Devices[i],
			Key:        c.local.Keys[i],
			ListenPort: c.local.ListenPort + uint16(i),
			Up:         true,
			MTU:        c.local.deviceMTU(c.outer, IPv4),
		}
	}
	self, ok := c.self()
	if !ok {
		c.problems.add(OwnNodeMissing, c.local.Name, "this node's Node object does not exist")
		return
	}
	if c.claims[self.Name].Keys != c.local.Keys {
		c.problems.add(OwnKeyDiffers, self.Name, "the published claim does not contain this node's current keys")
	}
	own := self.PodCIDRs
	if len(own) == 0 {
		c.problems.add(NoPodCIDR, self.Name, "no pod CIDR yet")
	}
	c.mesh.Unreachable = slices.Clone(own)
	if need := minMTU6 + c.outer.overhead(); hasIPv6(own) && c.local.UnderlayMTU < need {
		c.problems.add(UnderlayTooSmall, self.Name, "underlay MTU %d: IPv6 pods need %d", c.local.UnderlayMTU, need)
	}
	for _, family := range []Family{IPv4, IPv6} {
		i := slices.IndexFunc(own, func(p netip.Prefix) bool { return FamilyOf(p.Addr()) == family })
		if i < 0 {
			continue
		}
		for lane := range c.mesh.Lanes {
			l := &c.mesh.Lanes[lane]
			l.Addresses = append(l.Addresses, MeshAddress(own[i]))
			l.MTU = max(l.MTU, c.local.deviceMTU(c.outer, family))
		}
	}
}

func hasIPv6(cidrs []netip.Prefix) bool {
	return slices.ContainsFunc(cidrs, func(p netip.Prefix) bool { return p.Addr().Is6() })
}

// addRemote routes another node's CIDRs into the device also while that node has
// no usable key: without a peer the device refuses the packets, and nothing
// takes the way out in clear.
func (c *computation) addRemote(n *Node) {
	if c.routing.Migration.Pending(*n) {
		c.problems.add(NotMigrated, n.Name, "it still uses the previous CNI plugin")
		return
	}
	for _, cidr := range n.PodCIDRs {
		c.addPodRoute(n, cidr)
	}
	allowed := slices.Concat(n.PodCIDRs, c.nodeAddresses(n), c.relayAddresses(n))
	addresses := c.addresses(n)
	keys, ok := c.peerKeys(n)
	if !ok {
		return
	}
	endpoint, ok := c.endpoint(n, addresses)
	if !ok {
		c.problems.add(NoEndpoint, n.Name, "no usable WireGuard endpoint")
	}
	for lane, key := range keys {
		if key.IsZero() {
			continue
		}
		c.mesh.Lanes[lane].Peers = append(c.mesh.Lanes[lane].Peers, Peer{
			Name:       n.Name,
			Key:        key,
			Endpoint:   c.laneEndpoint(n.Name, endpoint, lane),
			AllowedIPs: slices.Clone(allowed),
			Keepalive:  c.keepalive(n.Name, lane),
			Preshared:  c.paths[n.Name].Preshared[lane],
		})
	}
}

// keepalive makes one end alone shake hands over an idle lane, the one that asks for preshared keys and so has them last.
// Where both do at once, as both do for new keys, wireguard-go may leave one with a session that the other does not know.
//
// Between a hub and another site that end is the other node, which may be behind NAT.
func (c *computation) keepalive(node string, lane int) time.Duration {
	initiates := c.local.Name < node
	if own, other := c.isHub(c.local.Name), c.isHub(node); own != other && c.sites.Separates(node) {
		initiates = other
	}
	if path := c.paths[node]; lane != path.Lane && !initiates && !path.Initiate[lane] {
		return 0
	}
	return c.local.Keepalive
}

func (c *computation) isHub(node string) bool {
	_, ok := c.sites.Hub(node)
	return ok
}

func (c *computation) addPodRoute(n *Node, cidr netip.Prefix) {
	route := Route{CIDR: cidr}
	for _, addr := range c.mesh.OwnAddresses() {
		if addr.Is4() == cidr.Addr().Is4() {
			route.Src = addr
		}
	}
	if len(c.routing.Migration.Interfaces) > 0 {
		route.Table = MeshTable
	}
	c.addRoute(n, route)
}

// addRoute completes a route with the lane and the MTU of the path to a node.
func (c *computation) addRoute(n *Node, route Route) {
	path := c.paths[n.Name]
	route.Lane, route.MTU = path.Lane, c.local.routeMTU(c.outer)
	if IsRelayAddress(path.Endpoints[0].Addr()) || IsRelayAddress(path.Endpoints[1].Addr()) {
		route.MTU = relayedMTU(route.MTU)
	}
	for i := range c.mesh.Lanes {
		c.mesh.Lanes[i].MTU = max(c.mesh.Lanes[i].MTU, c.local.deviceMTU(c.outer, FamilyOf(route.CIDR.Addr())))
	}
	c.mesh.Routes = append(c.mesh.Routes, route)
}

// peerKeys are those of the node's claim. A lane that it has no key for has no peer.
func (c *computation) peerKeys(n *Node) ([claim.Lanes]claim.Key, bool) {
	claimed, ok := c.claims[n.Name]
	if !ok {
		c.problems.add(ClaimMissing, n.Name, "no valid claim yet, so it is not part of the mesh")
		return [claim.Lanes]claim.Key{}, false
	}
	for _, key := range claimed.Keys {
		if slices.Contains(c.local.Keys[:], key) {
			c.problems.add(KeyTaken, n.Name, "key %s refused: the reporting node uses the same key", key)
			return [claim.Lanes]claim.Key{}, false
		}
		if holder, taken := c.keys[key]; taken {
			c.problems.add(KeyTaken, n.Name, "key %s refused: node %s uses the same key", key, holder)
			return [claim.Lanes]claim.Key{}, false
		}
	}
	for _, key := range claimed.Keys {
		if !key.IsZero() {
			c.keys[key] = n.Name
		}
	}
	return claimed.Keys, true
}
