// Package nodepaths tests TCP connections between the nodes' own IPs, for `kith test` and for rollouts.
//
// Input: the agents and their Nodes. Output: a [Result] for each [Path]. The clients run in the agents' containers,
// which use the host network.
//
// Node encryption routes three classes of ports differently, and one port of each class is tested:
//   - the API server's port, which is always exempt;
//   - the kubelet's port, which is exempt within a site;
//   - kube-proxy's health port, which uses the tunnel.
//
// SSH is in the first class. Its port is not tested, because programs such as sshguard ban a host that connects without
// logging in.
//
// A firewall may close any of these ports on purpose. A missing response is therefore a fault only with further
// evidence: see [Broken] and [Lost].
package nodepaths

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/overlay"
)

const (
	defaultKubeletPort  = 10250
	kubeProxyHealthPort = 10256
	// maxNodes limits the duration of a test, and the size of the results that a rollout stores in a ConfigMap.
	maxNodes = 200
)

// Path is a connection from one node to a port of another.
type Path struct {
	From    string         `json:"from"`
	To      string         `json:"to"`
	Address netip.AddrPort `json:"address"`
}

// Response is how a node responded to a connection. A greater value is better. Rollouts store these values.
type Response int

// The responses.
const (
	// Untested means that the client could not be run.
	Untested Response = iota
	// Blocked means a timeout, or an ICMP error other than "port unreachable".
	Blocked
	// Refused means that packets pass in both directions, and that the port is closed.
	Refused
	Connected
)

// Result is a path and the response on it.
type Result struct {
	Path
	Response Response `json:"response"`
	// Detail describes a response other than Connected.
	Detail string `json:"-"`
	// Routed is true if Kith's routing rules apply between the two nodes, because of encryptNodes or sites.
	Routed bool `json:"-"`
	// isAPIServer is true if Address is an endpoint of the API server.
	isAPIServer bool
}

// plan returns the paths to test. The nodes form a ring, and each connects to both of its neighbors.
func plan(nodes []*corev1.Node, apiServers []netip.AddrPort) (all []Result) {
	nodes = nodes[:min(len(nodes), maxNodes)]
	for i, from := range nodes {
		for _, j := range slices.Compact([]int{(i + 1) % len(nodes), (i + len(nodes) - 1) % len(nodes)}) {
			if j != i {
				all = append(all, planPair(from, nodes[j], apiServers)...)
			}
		}
	}
	return all
}

func planPair(from, to *corev1.Node, apiServers []netip.AddrPort) (all []Result) {
	a, _ := overlay.ParseNodeTraffic(from.Annotations[overlay.NodeTrafficAnnotation])
	b, _ := overlay.ParseNodeTraffic(to.Annotations[overlay.NodeTrafficAnnotation])
	routed := a == overlay.FromAllNodes && b == overlay.FromAllNodes
	ports := []uint16{cmp.Or(uint16(to.Status.DaemonEndpoints.KubeletEndpoint.Port), defaultKubeletPort), kubeProxyHealthPort}
	if from.Labels[overlay.SiteLabel] != to.Labels[overlay.SiteLabel] {
		// Between sites, only the tunnel is tested. Outside it, a private IP of another site may belong to any host.
		if routed = a != "" && b != ""; !routed {
			return nil
		}
	} else if len(apiServers) > 0 {
		ports = append(ports, apiServers[0].Port())
	}
	for _, inFamily := range []func(netip.Addr) bool{netip.Addr.Is4, netip.Addr.Is6} {
		ip := internalIP(to, inFamily)
		if !ip.IsValid() || !internalIP(from, inFamily).IsValid() {
			continue
		}
		for _, port := range ports {
			address := netip.AddrPortFrom(ip, port)
			all = append(all, Result{Path: Path{from.Name, to.Name, address}, Routed: routed, isAPIServer: slices.Contains(apiServers, address)})
		}
	}
	return all
}

// internalIP returns a Node's first InternalIP of one family, or the zero value.
func internalIP(n *corev1.Node, inFamily func(netip.Addr) bool) netip.Addr {
	for _, a := range n.Status.Addresses {
		if ip, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP && inFamily(ip) && ip.IsGlobalUnicast() {
			return ip
		}
	}
	return netip.Addr{}
}

// Broken returns the blocked paths that Kith routes and that are expected to work. Such a path leads to the API server,
// or to a port that accepts the same client in the other IP family.
func Broken(results []Result) (broken []Result) {
	for _, r := range results {
		if !r.Routed || r.Response != Blocked {
			continue
		}
		i := slices.IndexFunc(results, func(o Result) bool {
			return o.Response == Connected && o.From == r.From && o.To == r.To && o.Address.Port() == r.Address.Port()
		})
		if i >= 0 {
			r.Detail += ", although " + results[i].Address.String() + " connects"
		}
		if i >= 0 || r.isAPIServer {
			broken = append(broken, r)
		}
	}
	return broken
}

// Lost returns the paths that Kith routes and that respond worse than they did before.
func Lost(before, after []Result) (lost []Result) {
	earlier := map[Path]Response{}
	for _, r := range before {
		earlier[r.Path] = r.Response
	}
	for _, r := range after {
		if was := earlier[r.Path]; r.Routed && was >= Refused && r.Response < was {
			lost = append(lost, r)
		}
	}
	return lost
}
