package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/overlay"
)

// Address returns this node's underlay IP: the IP that the configuration selects, or else the Node's InternalIP, or
// else the source IP of the route to the API server. It also records any error for [LocalNode.NotReadyReason].
func (l *LocalNode) Address() (netip.Addr, error) {
	address, err := l.selectAddress()
	l.SetError(err)
	return address, err
}

// missingAddressGrace covers the time for which NetworkManager or systemd-networkd removes a link's addresses.
const missingAddressGrace = time.Minute

// addressesToPublish returns the values of overlay.AddressesAnnotation and overlay.LostAddressesAnnotation. local are the
// IPs on the node's interfaces.
//
// An IP that leaves the interfaces stays verified only for missingAddressGrace, because a host that takes it has the
// node's access. A restart ends that period, so that a crash loop cannot extend it. Missing IPs come last, because the
// first IP of a family is the source of tunneled traffic.
//
// A tunneled IP is then published as lost while the Node lists it. Otherwise all nodes would stop encrypting its traffic
// until some seconds after it is back.
func (l *LocalNode) addressesToPublish(self overlay.Node, local []netip.Addr) (verified, lost []netip.Addr) {
	var missing []netip.Addr
	lastSeen := map[netip.Addr]time.Time{}
	for _, ip := range self.FilterKnownIPs(slices.Concat(local, self.InterfaceIPs, self.LostIPs)) {
		switch {
		case slices.Contains(local, ip), slices.Contains(self.EndpointIPs, ip):
			verified, lastSeen[ip] = append(verified, ip), time.Now()
		case isReplacedEndpoint(self, ip), l.isOnAnotherNode(ip):
		case time.Since(l.lastSeen[ip]) < missingAddressGrace:
			missing, lastSeen[ip] = append(missing, ip), l.lastSeen[ip]
		case self.NodeTraffic != "":
			lost = append(lost, ip)
		}
	}
	l.lastSeen = lastSeen
	return append(verified, missing...), lost
}

// isReplacedEndpoint reports whether the published ip was the tunnel endpoint, which is published first, and the node
// has moved to another IP of that family.
func isReplacedEndpoint(self overlay.Node, ip netip.Addr) bool {
	sameFamily := func(endpoint netip.Addr) bool { return endpoint.Is4() == ip.Is4() }
	return slices.Index(self.InterfaceIPs, ip) == 0 && slices.ContainsFunc(self.EndpointIPs, sameFamily)
}

func (l *LocalNode) isOnAnotherNode(ip netip.Addr) bool {
	return slices.ContainsFunc(l.Nodes.List(), func(n overlay.Node) bool {
		return n.Name != l.Name && slices.Contains(slices.Concat(n.InterfaceIPs, n.SecondaryIPs), ip)
	})
}

// LostIP returns a lost node IP: one that the node publishes and no interface has, or an InternalIP in whose family
// the node has no address. The tunnels use only one IP, so they do not show the loss. The kernel deletes an interface's
// IPv6 addresses when its MTU falls below 1280, for example.
func (l *LocalNode) LostIP() (netip.Addr, bool) {
	self, _ := l.Node()
	local, err := l.Interfaces.Addresses()
	if err != nil { // NotReadyReason reports it
		return netip.Addr{}, false
	}
	for _, ip := range slices.Concat(self.InterfaceIPs, self.LostIPs) {
		if !slices.ContainsFunc(local, func(p overlay.InterfaceAddr) bool { return p.Addr == ip }) {
			return ip, true
		}
	}
	if len(self.InternalIPs) < 2 {
		return netip.Addr{}, false
	}
	return withoutLocalFamily(self.InternalIPs, local, l.InterfacePrefix)
}

// withoutLocalFamily returns the first listed IP whose family has no global address outside Kith's interfaces. It does
// not look for the IP itself, because a Node may list an IP that NAT translates.
func withoutLocalFamily(listed []netip.Addr, local []overlay.InterfaceAddr, ownInterfaces string) (netip.Addr, bool) {
	for _, ip := range listed {
		if !slices.ContainsFunc(local, func(p overlay.InterfaceAddr) bool {
			return p.Addr.Is4() == ip.Is4() && p.Addr.IsGlobalUnicast() && !strings.HasPrefix(p.Interface, ownInterfaces)
		}) {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

func (l *LocalNode) selectAddress() (netip.Addr, error) {
	self, _ := l.Node()
	switch {
	case l.Selector.Interface != "" || len(l.Selector.CIDRs) > 0 || l.Selector.Reaches != "":
		return l.configuredAddress(self)
	case len(self.InternalIPs) == 0 && l.APIServers != nil:
		return l.fallbackAddress()
	}
	return l.internalAddress(self)
}

// fallbackAddress returns the underlay IP of a Node without an InternalIP. An external cloud provider sets the
// InternalIP only after its controller has run, and that controller may need the pod network.
//
// The IP that this node already advertises is preferred, so that the IP does not change when the status is cleared or
// the API server is unavailable. Otherwise the result is the source IP of the route to the API server. Peers learn the
// IP from this node's signed advertisement, and overlay.Grant rejects it if it belongs to another node.
func (l *LocalNode) fallbackAddress() (netip.Addr, error) {
	local, err := l.Interfaces.Addresses()
	if err != nil {
		return netip.Addr{}, err
	}
	servers := l.APIServers()
	sources, _ := overlay.SourceAddresses(servers, l.Interfaces.SourceTo) // the error below names the missing route
	for _, addr := range slices.Concat(l.advertisedAddresses(), sources) {
		assigned := slices.ContainsFunc(local, func(p overlay.InterfaceAddr) bool {
			return p.Addr == addr && !strings.HasPrefix(p.Interface, l.InterfacePrefix)
		})
		if assigned && addr.IsGlobalUnicast() && (l.Selector.Family == overlay.Auto || l.Selector.Family == overlay.FamilyOf(addr)) {
			return addr, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("node %s has no InternalIP, and no address of family %s with a route to the API server (known endpoints: %v): "+
		"set the kubelet's --node-ip, or underlay.interface in Kith's configuration", l.Name, l.Selector.Family, servers)
}

// configuredAddress returns the local IP that matches the underlay configuration. If several match, it prefers the
// InternalIP, then the IP that this node already advertises.
func (l *LocalNode) configuredAddress(self overlay.Node) (netip.Addr, error) {
	choice, claimed := l.Selector, l.advertisedAddresses()
	if choice.Reaches != "" {
		to, err := l.ResolveReaches()
		switch {
		case err == nil:
			choice.Sources, choice.RouteErr = overlay.SourceAddresses(to, l.Interfaces.SourceTo)
		case len(claimed) > 0 && !l.Nodes.HasSynced(): // keep the previous IP while the API server is unavailable
			choice.Sources = claimed
		default:
			return netip.Addr{}, err
		}
	}
	local, err := l.Interfaces.Addresses()
	if err != nil {
		return netip.Addr{}, err
	}
	local = slices.DeleteFunc(local, func(p overlay.InterfaceAddr) bool { return strings.HasPrefix(p.Interface, l.InterfacePrefix) })
	return choice.Select(local, slices.Concat(self.InternalIPs, claimed))
}

// advertisedAddresses returns the WireGuard endpoint IPs in this node's current claim (its signed advertisement).
func (l *LocalNode) advertisedAddresses() []netip.Addr {
	current, _ := l.Claim.Current()
	var out []netip.Addr
	for _, endpoint := range current.Endpoints {
		out = append(out, endpoint.Addr().Unmap())
	}
	return out
}

// interfaceAddresses returns the IPs of all local interfaces.
func (l *LocalNode) interfaceAddresses() ([]netip.Addr, error) {
	all, err := l.Interfaces.Addresses()
	out := make([]netip.Addr, len(all))
	for i, p := range all {
		out[i] = p.Addr
	}
	return out, err
}

// internalAddress returns the node's InternalIP. If no interface has that IP, as when the node's IP has changed but the
// Node's status has not, it returns the source IP of the route to the other nodes.
func (l *LocalNode) internalAddress(self overlay.Node) (netip.Addr, error) {
	family := l.Selector.Family
	wanted := slices.DeleteFunc(slices.Clone(self.InternalIPs), func(ip netip.Addr) bool {
		return family != overlay.Auto && overlay.FamilyOf(ip) != family
	})
	if len(wanted) == 0 {
		return netip.Addr{}, fmt.Errorf("node %s has no InternalIP of family %s in its status", l.Name, family)
	}
	local, err := l.interfaceAddresses()
	if err != nil {
		return netip.Addr{}, err
	}
	for _, ip := range wanted {
		if slices.Contains(local, ip) {
			return ip, nil
		}
	}
	if own, ok := sourceTowardPeers(l.Nodes.List(), self, overlay.FamilyOf(wanted[0]), l.Interfaces.SourceTo); ok {
		return own, nil
	}
	return netip.Addr{}, fmt.Errorf("no interface has %s, the InternalIP of node %s", wanted[0], l.Name)
}

// sourceTowardPeers returns the source IP of the route to another node's underlay IP. It skips loopback and mesh source
// IPs, because peers cannot reach them. A malicious node could otherwise make this node choose such an IP by listing a
// loopback or pod IP as its own.
func sourceTowardPeers(nodes []overlay.Node, self overlay.Node, family overlay.Family, source func(netip.Addr) (netip.Addr, error)) (netip.Addr, bool) {
	for _, n := range nodes {
		for _, ip := range n.UnderlayIPs() {
			if n.Name == self.Name || overlay.FamilyOf(ip) != family {
				continue
			}
			own, err := source(ip)
			inside := slices.ContainsFunc(self.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(own) })
			if err == nil && !own.IsLoopback() && !inside {
				return own, true
			}
		}
	}
	return netip.Addr{}, false
}
