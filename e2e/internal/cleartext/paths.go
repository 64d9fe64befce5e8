package cleartext

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/e2e/internal/cleartext/marker"
)

// controlPrefix starts the name of each path that Kith leaves unencrypted.
const controlPrefix = "control: "

// path is a request with the pod that sends it.
type path struct {
	marker.Path
	client string
	// wantSource is the IP that the server must see, or the zero value if any will do.
	wantSource netip.Addr
}

// destination is a port with one IP of each family.
type destination struct {
	name        string
	ips         []netip.Addr
	port        int
	wantSources []netip.Addr // optional
}

// message is the protocol and the size of a request.
type message struct {
	network string
	size    int
}

func smallUDP() message { return message{"udp", 200} }
func largeTCP() message { return message{"tcp", 4000} }

// allMessages includes a datagram that fits the node network's MTU but not the tunnel's, and one that fits neither.
func allMessages() []message { return []message{largeTCP(), smallUDP(), {"udp", 1420}, {"udp", 4000}} }

// newPaths returns every combination of destination, IP family and message.
func newPaths(client string, destinations []destination, messages ...message) (paths []path) {
	for _, d := range destinations {
		for family, ip := range d.ips {
			for _, m := range messages {
				to := netip.AddrPortFrom(ip, uint16(d.port))
				name := fmt.Sprintf("%s to %s (%s %s, %d bytes)", client, d.name, m.network, to, m.size)
				p := path{Path: marker.Path{Name: name, Network: m.network, To: to, Size: m.size}, client: client}
				if d.wantSources != nil {
					p.wantSource = d.wantSources[family]
				}
				paths = append(paths, p)
			}
		}
	}
	return paths
}

// podDestinations returns the destinations of n's ordinary server that use no node's IP.
func (n *node) podDestinations() []destination {
	return []destination{
		{name: n.pod.name, ips: n.pod.ips, port: serverPort},
		{name: n.pod.name + " by ClusterIP", ips: n.pod.clusterIPs, port: serverPort},
	}
}

// nodeIPDestinations returns the destinations that lead from a client on the node from to n's servers through n's IP.
func (n *node) nodeIPDestinations(from *node) []destination {
	return []destination{
		{name: n.host.name, ips: n.Addresses, port: serverPort, wantSources: from.Addresses},
		{name: n.host.name + " by ClusterIP", ips: n.host.clusterIPs, port: serverPort, wantSources: from.Addresses},
		{name: n.pod.name + " by hostPort", ips: n.Addresses, port: hostPort},
	}
}

// nodePortDestinations returns the NodePorts of the node via that lead to n's servers.
func (n *node) nodePortDestinations(from, via *node) []destination {
	source := via.Addresses // kube-proxy masquerades what it forwards to another node
	if via == n {
		source = from.Addresses
	}
	suffix := " by the NodePort of " + via.Name
	return []destination{
		{name: n.pod.name + suffix, ips: via.Addresses, port: n.pod.nodePort},
		{name: n.host.name + suffix, ips: via.Addresses, port: n.host.nodePort, wantSources: source},
	}
}

// forEachPair visits each ordered pair of different nodes.
func (c testCluster) forEachPair(visit func(from, to *node)) {
	for _, from := range c.nodes {
		for _, to := range c.nodes {
			if from != to {
				visit(from, to)
			}
		}
	}
}

// tunneledPaths returns the paths between all nodes that must be encrypted.
func (c testCluster) tunneledPaths(messages ...message) (paths []path) {
	c.forEachPair(func(from, to *node) {
		destinations := slices.Concat(to.podDestinations(), to.nodeIPDestinations(from), to.nodePortDestinations(from, from))
		for _, backend := range c.nodes {
			destinations = append(destinations, backend.nodePortDestinations(from, to)...)
		}
		paths = slices.Concat(paths, newPaths(from.pod.name, destinations, messages...), newPaths(from.host.name, to.podDestinations(), messages...))
	})
	return paths
}

// nodePaths returns the nodes' own connections to each other, on an ordinary and on an exempt port.
func (c testCluster) nodePaths() (paths []path) {
	c.forEachPair(func(from, to *node) {
		ordinary := destination{name: to.host.name, ips: to.Addresses, port: serverPort, wantSources: from.Addresses}
		paths = slices.Concat(paths, newPaths(from.host.name, []destination{ordinary}, largeTCP(), smallUDP()), exemptPaths(from.host.name, from, to))
	})
	return asControls(paths)
}

// controlPaths returns the paths that work without the tunnel, and are readable.
func (c testCluster) controlPaths() (paths []path) {
	c.forEachPair(func(from, to *node) { paths = append(paths, exemptPaths(from.pod.name, from, to)...) })
	return append(asControls(paths), c.nodePaths()...)
}

func exemptPaths(client string, from, to *node) []path {
	return newPaths(client, []destination{{name: to.host.name, ips: to.Addresses, port: exemptPort, wantSources: from.Addresses}}, largeTCP())
}

func asControls(paths []path) []path {
	for i := range paths {
		paths[i].Name = controlPrefix + paths[i].Name
	}
	return paths
}
