package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/overlay"
)

// Address returns where this node has its place in the mesh: the address that the configuration chooses, or else its InternalIP,
// or else the address that reaches the API server. Where there is none, Obstacle says why.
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

// fallback returns the address of a Node without an InternalIP. An external cloud provider sets one only after its controller has
// run, which may need the pod network. The address that is already claimed comes first, so that a node does not move when its
// status is cleared or the API server is unavailable. Peers take the address from the signed claim, as with underlay.reaches, and
// overlay.Grant refuses it if it belongs to another node.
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

// chosen returns the address that fits what the configuration says of the underlay. Of several it is the InternalIP, or that
// which this node has claimed already.
func (s *Self) chosen(self overlay.Node) (netip.Addr, error) {
	choice, claimed := s.Choice, s.claimed()
	if choice.Reaches != "" {
		to, err := s.Targets()
		switch {
		case err == nil:
			choice.Sources = sources(to, s.Interfaces.SourceTo)
		case len(claimed) > 0 && !s.Nodes.HasSynced(): // without the API server a node goes on where it was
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

// claimed returns the addresses at which this node has last said that it is.
func (s *Self) claimed() []netip.Addr {
	current, _ := s.Claim.Current()
	var out []netip.Addr
	for _, endpoint := range current.Endpoints {
		out = append(out, endpoint.Addr().Unmap())
	}
	return out
}

// addresses returns those of this node's interfaces.
func (s *Self) addresses() ([]netip.Addr, error) {
	all, err := s.Interfaces.Addresses()
	out := make([]netip.Addr, len(all))
	for i, p := range all {
		out[i] = p.Addr
	}
	return out, err
}

// sources returns the addresses from which this node sends to others.
func sources(to []netip.Addr, source func(netip.Addr) (netip.Addr, error)) []netip.Addr {
	var out []netip.Addr
	for _, addr := range to {
		if own, err := source(addr); err == nil && !slices.Contains(out, own) {
			out = append(out, own)
		}
	}
	return out
}

// internal returns the node's InternalIP. Where that is not on any interface, as after a move that the API server has not heard
// of, it is the address from which this node sends to the others.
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

// facing returns the address from which this node sends to the others. Where those say they are may be made up: then it can
// be one that nobody else reaches this node by, its mesh address or that of its loopback.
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
