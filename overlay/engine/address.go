package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/overlay"
)

// Address returns this node's underlay IP: the one that the configuration selects, or else its InternalIP, or else the
// source IP of the route to the API server. Obstacle reports the error, if there is one.
func (s *Self) Address() (netip.Addr, error) {
	address, err := s.address()
	s.SetObstacle(err)
	return address, err
}

func (s *Self) address() (netip.Addr, error) {
	self, _ := s.Node()
	switch {
	case s.Choice.Interface != "" || len(s.Choice.CIDRs) > 0 || s.Choice.Reaches != "":
		return s.chosen(self)
	case len(self.InternalIPs) == 0 && s.APIServers != nil:
		return s.fallback()
	}
	return s.internal(self)
}

// fallbackAddress returns the underlay IP of a Node without an InternalIP. An external cloud provider sets one only
// after its controller has run, which may need the pod network. The IP in the current claim is preferred, so that it
// does not change when the status is cleared or the API server is unavailable. Peers take the IP from the signed claim,
// as with underlay.reaches, and overlay.Grant rejects it if it belongs to another node.
func (s *Self) fallback() (netip.Addr, error) {
	here, err := s.Interfaces.Addresses()
	if err != nil {
		return netip.Addr{}, err
	}
	servers := s.APIServers()
	for _, addr := range slices.Concat(s.claimed(), sources(servers, s.Interfaces.SourceTo)) {
		assigned := slices.ContainsFunc(here, func(p overlay.Placed) bool {
			return p.Addr == addr && !strings.HasPrefix(p.Interface, s.OwnInterfaces)
		})
		if assigned && addr.IsGlobalUnicast() && (s.Choice.Family == overlay.Auto || s.Choice.Family == overlay.FamilyOf(addr)) {
			return addr, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("node %s has no InternalIP, and no address of family %s with a route to the API server (known endpoints: %v): "+
		"set the kubelet's --node-ip, or underlay.interface in Kith's configuration", s.Name, s.Choice.Family, servers)
}

// configuredAddress returns the local IP that matches the underlay configuration. If several match, it prefers the
// InternalIP, then the IP in this node's current claim.
func (s *Self) chosen(self overlay.Node) (netip.Addr, error) {
	choice, claimed := s.Choice, s.claimed()
	if choice.Reaches != "" {
		to, err := s.Targets()
		switch {
		case err == nil:
			choice.Sources = sources(to, s.Interfaces.SourceTo)
		case len(claimed) > 0 && !s.Nodes.HasSynced(): // keep the previous IP while the API server is unavailable
			choice.Sources = claimed
		default:
			return netip.Addr{}, err
		}
	}
	here, err := s.Interfaces.Addresses()
	if err != nil {
		return netip.Addr{}, err
	}
	here = slices.DeleteFunc(here, func(p overlay.Placed) bool { return strings.HasPrefix(p.Interface, s.OwnInterfaces) })
	return choice.Pick(here, slices.Concat(self.InternalIPs, claimed))
}

// claimedAddresses returns the endpoint IPs in this node's current claim.
func (s *Self) claimed() []netip.Addr {
	current, _ := s.Claim.Current()
	var out []netip.Addr
	for _, endpoint := range current.Endpoints {
		out = append(out, endpoint.Addr().Unmap())
	}
	return out
}

// interfaceAddresses returns the IPs of all local interfaces.
func (s *Self) addresses() ([]netip.Addr, error) {
	all, err := s.Interfaces.Addresses()
	out := make([]netip.Addr, len(all))
	for i, p := range all {
		out[i] = p.Addr
	}
	return out, err
}

// sourceAddresses returns the distinct source IPs of the routes to the given destinations.
func sources(to []netip.Addr, source func(netip.Addr) (netip.Addr, error)) []netip.Addr {
	var out []netip.Addr
	for _, addr := range to {
		if own, err := source(addr); err == nil && !slices.Contains(out, own) {
			out = append(out, own)
		}
	}
	return out
}

// internalAddress returns the node's InternalIP. If no interface has it, as when the IP has changed but the Node's
// status has not, it returns the source IP of the route to the other nodes.
func (s *Self) internal(self overlay.Node) (netip.Addr, error) {
	family := s.Choice.Family
	wanted := slices.DeleteFunc(slices.Clone(self.InternalIPs), func(ip netip.Addr) bool {
		return family != overlay.Auto && overlay.FamilyOf(ip) != family
	})
	if len(wanted) == 0 {
		return netip.Addr{}, fmt.Errorf("node %s has no InternalIP of family %s in its status", s.Name, family)
	}
	here, err := s.addresses()
	if err != nil {
		return netip.Addr{}, err
	}
	for _, ip := range wanted {
		if slices.Contains(here, ip) {
			return ip, nil
		}
	}
	if own, ok := facing(s.Nodes.List(), self, overlay.FamilyOf(wanted[0]), s.Interfaces.SourceTo); ok {
		return own, nil
	}
	return netip.Addr{}, fmt.Errorf("no interface has %s, the InternalIP of node %s", wanted[0], s.Name)
}

// sourceTowardPeers returns the source IP of the route to another node's underlay IP. It skips loopback and mesh IPs,
// which peers cannot reach, and which a malicious node could cause to be chosen by advertising a false address.
func facing(nodes []overlay.Node, self overlay.Node, family overlay.Family, source func(netip.Addr) (netip.Addr, error)) (netip.Addr, bool) {
	for _, n := range nodes {
		for _, ip := range n.Underlay() {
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
