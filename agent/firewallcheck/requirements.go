package firewallcheck

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

const (
	// podInterface stands for any pod's veth, and anyPort for any port that no rule names.
	podInterface = compile.VethPrefix + "0000000000"
	anyPort      = 18181

	dnsPort, httpPort, httpsPort, kubeletPort = 53, 80, 443, 10250

	// maxDetailedPeers limits the nodes for which every kind of traffic is checked. The others get two samples each,
	// which find a firewall that allows only some pod CIDRs.
	maxDetailedPeers = 4
)

// internetSamples returns a sample address on the internet for each IP family. The ranges reserved for documentation do
// not serve, because firewalls often drop them.
func internetSamples() []netip.Addr {
	return []netip.Addr{netip.MustParseAddr("11.0.0.1"), netip.MustParseAddr("2a00::1")}
}

// requirement is a kind of traffic that the node's firewalls should allow.
type requirement struct {
	netwalk.Sample
	traffic string // a noun phrase
	// optional is set if a cluster can work without the traffic.
	optional bool
	// onePort is set if the need concerns only the sample's port.
	onePort bool
	// requestOnly is set if the reply takes another path than the sample describes.
	requestOnly bool
	// ifAllowed limits the need to firewalls that allow this other connection.
	ifAllowed *netwalk.Sample
	// replacesUnderlay is set if ifAllowed is the same connection outside the tunnel.
	replacesUnderlay bool
}

// nodeAddresses holds a node's addresses of one IP family. Any of them may be missing.
type nodeAddresses struct {
	name      string
	ips       []netip.Addr
	mesh, pod netip.Addr
}

func addressesOf(n policy.Node, familyAddr netip.Addr) nodeAddresses {
	a := nodeAddresses{name: n.Name}
	a.ips = slices.DeleteFunc(slices.Clone(n.Addresses), func(ip netip.Addr) bool { return ip.Is4() != familyAddr.Is4() })
	for _, ip := range n.MeshIPs {
		if ip.Is4() == familyAddr.Is4() {
			a.mesh, a.pod = ip, ip.Next()
		}
	}
	return a
}

// endpoint is an address and the interface that leads to it. The node's own addresses have no interface.
type endpoint struct {
	ip    netip.Addr
	iface string
}

func connection(protocol uint8, from, to endpoint, port uint16) netwalk.Sample {
	return netwalk.Sample{Protocol: protocol, Client: from.ip, In: from.iface, Server: netip.AddrPortFrom(to.ip, port), Out: to.iface}
}

// symmetricUDP returns a UDP exchange in which both nodes send from the port that they listen on.
func symmetricUDP(from, to endpoint, port uint16) netwalk.Sample {
	s := connection(unix.IPPROTO_UDP, from, to, port)
	s.ClientPort = port
	return s
}

func anyConnection(from, to endpoint) netwalk.Sample {
	return connection(unix.IPPROTO_TCP, from, to, anyPort)
}

func protocolName(protocol uint8) string {
	if protocol == unix.IPPROTO_UDP {
		return "udp"
	}
	return "tcp"
}

func (l listener) portName() string {
	return fmt.Sprintf("%s port %d", strings.ToUpper(protocolName(l.protocol)), l.Port())
}

// planner lists the needs of one IP family.
type planner struct {
	Cluster
	host
	internetIP netip.Addr
	self       nodeAddresses

	// Set by plan.
	node, pod, internet endpoint
	underlay            string
	requirements        []requirement
	// tunneledPeer is the IP of a node whose connections, or those of its pods, arrive through the tunnel.
	tunneledPeer netip.Addr
}

// add adds a need, unless the IP family lacks one of its addresses.
func (p *planner) add(n requirement) {
	if n.Client.IsValid() && n.Server.IsValid() {
		p.requirements = append(p.requirements, n)
	}
}

func (p *planner) plan() {
	p.pod = endpoint{p.self.pod, podInterface}
	for _, ip := range p.self.ips {
		p.underlay = p.interfaceOf(ip)
		if p.underlay != "" {
			p.node, p.internet = endpoint{ip: ip}, endpoint{p.internetIP, p.underlay}
			break
		}
	}
	if uplink, err := netwalk.OutgoingInterface(unix.IPPROTO_TCP, anyPort, netip.AddrPortFrom(p.internetIP, httpsPort)); err == nil {
		p.internet = endpoint{p.internetIP, uplink}
	}
	p.planLocalPods()
	p.planRelays()
	p.requirements = slices.Grow(p.requirements, 2*len(p.Nodes))
	encrypted := 0
	for i, n := range p.Nodes {
		if n.Name == p.Node {
			continue
		}
		peer := addressesOf(n, p.internetIP)
		p.planPeerSources(peer, compile.Devices[0])
		if i < maxDetailedPeers {
			p.planPeerSources(peer, compile.Devices[1])
			for _, device := range compile.Devices {
				p.planPeerDetails(peer, device)
			}
		}
		switch guard := p.Exceptions.NodeTraffic; {
		case encrypted == maxDetailedPeers || len(peer.ips) == 0:
		case slices.Contains(guard.Addresses, peer.ips[0]):
			encrypted++
			p.planEncryptedNodeTraffic(peer.ips[0])
		case slices.Contains(guard.PodTargets, peer.ips[0]) && peer.pod.IsValid():
			encrypted++
			p.planEncryptedPodsToNodes(peer.ips[0])
		}
	}
	p.planNodeServices()
}

func (p *planner) planLocalPods() {
	p.add(requirement{Sample: anyConnection(p.pod, endpoint{p.pod.ip.Next(), podInterface}), traffic: "traffic between this node's pods"})
	p.add(requirement{Sample: anyConnection(p.node, p.pod), traffic: "the kubelet's probes of pods"})
	p.add(requirement{Sample: connection(unix.IPPROTO_TCP, p.pod, p.internet, httpsPort), traffic: "traffic from pods to the internet", optional: true})
	// After DNAT, the output hook still sees the interface of the route to the ClusterIP.
	viaService := anyConnection(p.node, endpoint{p.pod.ip, p.internet.iface})
	viaService.Dialed = netip.AddrPortFrom(p.internetIP, anyPort)
	p.add(requirement{Sample: viaService, traffic: "traffic from this node to Services", optional: true, requestOnly: true, ifAllowed: new(anyConnection(p.node, p.internet))})
	published := connection(unix.IPPROTO_TCP, p.internet, p.pod, httpsPort)
	published.Dialed = netip.AddrPortFrom(p.node.ip, httpsPort)
	if published.Dialed.IsValid() {
		p.add(requirement{Sample: published, traffic: "traffic from the internet to hostPorts or NodePorts", optional: true})
	}
}

// planNodeServices adds the connections of pods to their own node. They keep the pod's IP as their source, so they miss
// the rules that allow the node network.
func (p *planner) planNodeServices() {
	for _, server := range p.APIServer {
		if p.inFamily(server.Addr()) && p.linkIndexOf[server.Addr()] != 0 {
			s := connection(unix.IPPROTO_TCP, p.pod, endpoint{ip: server.Addr()}, server.Port())
			s.Dialed = netip.AddrPortFrom(p.internetIP, httpsPort) // stands for the ClusterIP
			p.add(requirement{Sample: s, traffic: "traffic from pods to the API server on this node", onePort: true})
		}
	}
	for _, l := range p.listeners {
		if !l.accepts(p.node.ip) {
			continue
		}
		n := requirement{Sample: connection(l.protocol, p.pod, p.node, l.Port()), traffic: "traffic from pods to this node's " + l.portName(), optional: true, onePort: true}
		switch {
		case l.Port() == kubeletPort:
			p.add(n)
		case p.mayServePods(l):
			// The pods of other nodes are masqueraded, so they reach every port that the node network may reach.
			n.ifAllowed = new(connection(l.protocol, endpoint{p.node.ip.Next(), p.underlay}, p.node, l.Port()))
			p.add(n)
		}
	}
	// With IPVS, Service IPs are local addresses, so their traffic passes the input hook.
	service := endpoint{ip: p.lowestAddress("kube-ipvs0", p.inFamily)}
	p.add(requirement{Sample: anyConnection(p.pod, service), traffic: "traffic from pods to IPVS Services"})
}

// mayServePods excludes SSH, etcd and gossip. It also excludes UDP other than DNS, whose clients look like servers.
func (p *planner) mayServePods(l listener) bool {
	return l.Port() == dnsPort || l.protocol == unix.IPPROTO_TCP && !slices.Contains([]uint16{22, 2379, 2380, p.Ports.Gossip}, l.Port())
}

func (p *planner) inFamily(ip netip.Addr) bool {
	return ip.Is4() == p.internetIP.Is4() && ip.IsGlobalUnicast()
}

// planRelays adds the WireGuard packets that travel inside the tunnel to a hub.
func (p *planner) planRelays() {
	own := endpoint{ip: p.lowestAddress(compile.Devices[0], p.Exceptions.Relay.Contains)}
	if !p.inFamily(own.ip) {
		return
	}
	const traffic = "tunnels that a hub relays"
	for lane, device := range compile.Devices {
		peer, port := endpoint{own.ip.Next(), device}, p.Ports.WireGuard+uint16(lane)
		if p.IsHub {
			p.add(requirement{Sample: symmetricUDP(peer, endpoint{peer.ip.Next(), device}, port), traffic: traffic, optional: true})
			continue
		}
		p.add(requirement{Sample: symmetricUDP(peer, own, port), traffic: traffic, optional: true, onePort: true})
		p.add(requirement{Sample: symmetricUDP(own, peer, port), traffic: traffic, optional: true, onePort: true})
	}
}

func (p *planner) addAgentMessage(from, to endpoint, port uint16) {
	p.add(requirement{Sample: symmetricUDP(from, to, port), traffic: fmt.Sprintf("Kith's UDP port %d inside the tunnel", port), onePort: true})
}

// planPeerSources adds one connection from a peer's pod CIDR to each of the hooks forward and input.
func (p *planner) planPeerSources(peer nodeAddresses, device string) {
	p.add(requirement{Sample: anyConnection(endpoint{peer.pod, device}, p.pod), traffic: "traffic from the pods of " + peer.name})
	p.addAgentMessage(endpoint{peer.mesh, device}, endpoint{ip: p.self.mesh}, p.Ports.Announce)
}

func (p *planner) planPeerDetails(peer nodeAddresses, device string) {
	own, agent, pod := endpoint{ip: p.self.mesh}, endpoint{peer.mesh, device}, endpoint{peer.pod, device}
	p.add(requirement{Sample: anyConnection(p.pod, pod), traffic: "traffic to the pods of " + peer.name})
	p.add(requirement{Sample: anyConnection(own, pod), traffic: "traffic from this node to remote pods", optional: true})
	p.addAgentMessage(agent, own, p.Ports.Probe)
	p.addAgentMessage(own, agent, p.Ports.Probe)
	p.addAgentMessage(own, agent, p.Ports.Announce)
	if slices.ContainsFunc(p.Egress.Objects, p.Egress.Serves) {
		p.add(requirement{Sample: connection(netwalk.ICMPFor(p.internetIP), agent, own, 0), traffic: "the pings that monitor this egress gateway", optional: true})
		p.add(requirement{Sample: connection(unix.IPPROTO_TCP, pod, p.internet, httpsPort), traffic: "traffic through this egress gateway", optional: true})
	}
}

// addTunneled requires that a connection passes through the tunnel if the firewalls allow it on the underlay interface.
func (p *planner) addTunneled(n requirement, onUnderlay netwalk.Sample) {
	n.ifAllowed, n.replacesUnderlay = &onUnderlay, true
	p.add(n)
}

// planEncryptedNodeTraffic adds the connections between this node and a peer's IP.
func (p *planner) planEncryptedNodeTraffic(peer netip.Addr) {
	p.planTunneledArrivals(peer, "encrypted traffic from other nodes", p.Exceptions.NodeTraffic.Covers)
	for _, device := range compile.Devices {
		n := requirement{Sample: anyConnection(p.node, endpoint{peer, device}), traffic: "encrypted traffic to other nodes"}
		p.addTunneled(n, anyConnection(p.node, endpoint{peer, p.underlay}))
	}
}

// fromRemotePods names the connections of other nodes' pods to this node's IP. They have their node's IP as the source.
const fromRemotePods = "encrypted traffic from other nodes' pods"

// planEncryptedPodsToNodes adds the connections of a peer's pods to this node's IP, and those of local pods to the
// peer's.
func (p *planner) planEncryptedPodsToNodes(peer netip.Addr) {
	p.planTunneledArrivals(peer, fromRemotePods, p.Exceptions.NodeTraffic.CoversPod)
	for _, device := range compile.Devices {
		tunneled, direct := endpoint{peer, device}, endpoint{peer, p.underlay}
		p.addTunneled(requirement{Sample: anyConnection(p.pod, tunneled), traffic: "encrypted traffic from pods to other nodes"}, anyConnection(p.pod, direct))
		published, onUnderlay := anyConnection(tunneled, p.pod), anyConnection(direct, p.pod)
		published.Dialed = netip.AddrPortFrom(p.node.ip, anyPort)
		onUnderlay.Dialed = published.Dialed
		p.addTunneled(requirement{Sample: published, traffic: fromRemotePods + " to hostPorts or NodePorts"}, onUnderlay)
	}
}

// planTunneledArrivals adds the connections from a peer's IP to this node's servers. isTunneled is asked about the
// opposite direction, because both nodes exempt the same ports.
func (p *planner) planTunneledArrivals(peer netip.Addr, traffic string, isTunneled func(protocol uint8, to netip.AddrPort) bool) {
	p.tunneledPeer = peer
	for _, device := range compile.Devices {
		tunneled, direct := endpoint{peer, device}, endpoint{peer, p.underlay}
		p.addTunneled(requirement{Sample: anyConnection(tunneled, p.node), traffic: traffic}, anyConnection(direct, p.node))
		for _, l := range p.listeners {
			if l.accepts(p.node.ip) && isTunneled(l.protocol, netip.AddrPortFrom(peer, l.Port())) {
				n := requirement{Sample: connection(l.protocol, tunneled, p.node, l.Port()), traffic: traffic + " to " + l.portName(), onePort: true}
				p.addTunneled(n, connection(l.protocol, direct, p.node, l.Port()))
			}
		}
	}
}
