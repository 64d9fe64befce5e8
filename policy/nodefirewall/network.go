package nodefirewall

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/overlay"
)

// The management ports that every node has, besides the API server's.
const (
	SSHPort = 22
	// supervisorPort is where the agents of RKE2 register and keep a tunnel to their server.
	supervisorPort = 9345
	// defaultAPIServerPort applies while the API server's endpoints are unknown.
	defaultAPIServerPort = 6443
)

// Network describes the cluster's addresses, from the point of view of one node.
type Network struct {
	// Nodes has the verified addresses of all nodes, and those of the API server.
	Nodes    []netip.Prefix
	PodCIDRs []netip.Prefix
	// ProvedAddresses are the sorted addresses among [AddressClaims] at which a node has shown that it receives packets.
	ProvedAddresses []netip.Addr
	// NATAddresses are the addresses from which nodes may appear, but which other hosts may share. They reach only the
	// control plane ports.
	NATAddresses []netip.Prefix
	// UnresponsiveNATNodes are the nodes behind NAT that do not respond. Such a node may return from any address, and
	// must reach the API server to announce that address.
	UnresponsiveNATNodes []NATNode
	APIServerPorts       []uint16
	WireGuardPort        uint16 // of the first lane
}

// NATNode is a node in another site, with the public addresses at which hubs last saw it.
type NATNode struct {
	Name      string
	Addresses []netip.Addr
}

// HostPrefix returns the CIDR that contains only addr.
func HostPrefix(addr netip.Addr) netip.Prefix { return netip.PrefixFrom(addr, addr.BitLen()) }

// NewNetwork describes the cluster for the node self. nodes must come from overlay.Grant. unresponsive names the nodes
// that have been down for a while.
func NewNetwork(self overlay.Node, nodes []overlay.Node, apiServer []netip.AddrPort, unresponsive []string) (n Network) {
	servesAPI := false
	for _, endpoint := range apiServer {
		n.Nodes = append(n.Nodes, HostPrefix(endpoint.Addr()))
		n.APIServerPorts = append(n.APIServerPorts, endpoint.Port())
		servesAPI = servesAPI || slices.Contains(slices.Concat(self.Addresses, unverifiedAddresses(self)), endpoint.Addr())
	}
	seenByHubs := natAddressesByNode(nodes)
	for _, node := range nodes {
		n.PodCIDRs = append(n.PodCIDRs, node.PodCIDRs...)
		for _, addr := range node.Addresses {
			n.Nodes = append(n.Nodes, HostPrefix(addr))
		}
		for _, addr := range slices.Concat(unverifiedAddresses(node), seenByHubs[node.Name]) {
			n.NATAddresses = append(n.NATAddresses, HostPrefix(addr))
		}
		if servesAPI && slices.Contains(unresponsive, node.Name) {
			n.NATAddresses = append(n.NATAddresses, returnAddresses(node, apiServer)...)
		}
		inOtherSite := node.Labels[overlay.SiteLabel] != self.Labels[overlay.SiteLabel]
		if servesAPI && inOtherSite && node.Hub == "" && slices.Contains(unresponsive, node.Name) {
			n.UnresponsiveNATNodes = append(n.UnresponsiveNATNodes, NATNode{node.Name, seenByHubs[node.Name]})
		}
	}
	return n
}

// returnAddresses returns the secondary addresses from which a node that is down may connect to the API server. It can
// prove none of them before its agent runs. An IPv6 address is widened to its /64, because a temporary address
// (RFC 8981) changes with each boot.
func returnAddresses(node overlay.Node, apiServer []netip.AddrPort) (all []netip.Prefix) {
	for _, addr := range node.SecondaryIPs {
		if slices.ContainsFunc(apiServer, func(endpoint netip.AddrPort) bool { return endpoint.Addr().Is4() == addr.Is4() }) {
			all = append(all, netip.PrefixFrom(addr, min(addr.BitLen(), 64)).Masked())
		}
	}
	return all
}

// AddressClaim is an address that other nodes report as theirs, without proof.
type AddressClaim struct {
	Nodes []string
	// OnInterface is false for an address that only a Node's status lists, which other hosts behind a NAT may share.
	OnInterface bool
}

// AddressClaims returns the addresses that the node self admits once they are proved. It omits those that self has too,
// such as the address of docker0.
func AddressClaims(self overlay.Node, nodes []overlay.Node) map[netip.Addr]AddressClaim {
	all := map[netip.Addr]AddressClaim{}
	for _, node := range nodes {
		for _, addr := range slices.Concat(node.SecondaryIPs, node.UnverifiedIPs) {
			all[addr] = AddressClaim{append(all[addr].Nodes, node.Name), all[addr].OnInterface || slices.Contains(node.SecondaryIPs, addr)}
		}
	}
	for _, addr := range slices.Concat(self.Addresses, self.SecondaryIPs, self.UnverifiedIPs) {
		delete(all, addr)
	}
	return all
}

func unverifiedAddresses(node overlay.Node) []netip.Addr {
	if hub, err := netip.ParseAddrPort(node.Hub); err == nil {
		return append(slices.Clone(node.UnverifiedIPs), hub.Addr())
	}
	return node.UnverifiedIPs
}

func natAddressesByNode(nodes []overlay.Node) map[string][]netip.Addr {
	all := map[string][]netip.Addr{}
	for _, hub := range nodes {
		if hub.Hub == "" {
			continue
		}
		for name, lanes := range overlay.ParseNATEndpoints(hub.NATEndpoints) {
			for _, endpoint := range lanes {
				all[name] = append(all[name], endpoint.Addr())
			}
		}
	}
	return all
}

// Contains reports whether addr is inside the cluster.
func (n Network) Contains(addr netip.Addr) bool {
	return anyContains(n.Nodes, addr) || n.IsPod(addr) || slices.Contains(n.ProvedAddresses, addr)
}

// IsPod reports whether addr is in a pod CIDR.
func (n Network) IsPod(addr netip.Addr) bool { return anyContains(n.PodCIDRs, addr) }

// ControlPlanePorts returns the management ports that nodes connect to.
func (n Network) ControlPlanePorts() []uint16 {
	if len(n.APIServerPorts) == 0 {
		return []uint16{defaultAPIServerPort, supervisorPort}
	}
	return sortedSet(append([]uint16{supervisorPort}, n.APIServerPorts...))
}

// OpenUDPPorts returns the ports that are open to every client: those of DHCP and DHCPv6 clients, and of WireGuard.
func (n Network) OpenUDPPorts() []uint16 {
	return []uint16{68, 546, n.WireGuardPort, n.WireGuardPort + 1}
}
