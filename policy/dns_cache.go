package policy

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
)

// The namespace and the label of the cluster's DNS pods, and the port of DNS.
const (
	DNSNamespace            = "kube-system"
	DNSLabel, DNSLabelValue = "k8s-app", "kube-dns"
	DNSPort                 = 53
)

// ClusterDNS holds the cluster's DNS pods and their namespace. NodeLocal DNSCache answers in place of those pods, so a
// rule that matches a query to one of the pods also matches a query to the cache.
type ClusterDNS struct {
	Namespace identity.Namespace
	Pods      []identity.Pod
	PodCIDRs  []netip.Prefix // where a DNS pod may start; set only while none has an IP
}

// NewClusterDNS returns the ClusterDNS of pods, for which IsDNSPod must be true.
func NewClusterDNS(namespace identity.Namespace, pods []identity.Pod, nodes []Node) ClusterDNS {
	d := ClusterDNS{Namespace: namespace, Pods: pods}
	if !slices.ContainsFunc(pods, func(p identity.Pod) bool { return len(p.Addresses) > 0 }) {
		for _, n := range nodes {
			d.PodCIDRs = append(d.PodCIDRs, n.PodCIDRs...)
		}
	}
	return d
}

// IsDNSPod reports whether a pod serves the cluster's DNS, given its namespace and the value of its DNSLabel. CoreDNS's
// own chart uses the value "coredns".
func IsDNSPod(namespace, labelValue string) bool {
	return namespace == DNSNamespace && (labelValue == DNSLabelValue || labelValue == "coredns")
}

// IsDNSCacheQuery reports whether f goes to NodeLocal DNSCache. The cache has no fixed IP, so it is recognized by its
// exemption from conntrack, which only the node's administrator can set up.
func (f Flow) IsDNSCacheQuery() bool { return f.Untracked && isDNS(f.Protocol, f.Port) }

// EffectiveDestination returns the destination by which policies evaluate a connection that DNAT has sent from dialed
// to server. That is server, except for DNS that a node redirects to a loopback address, as kind does: the resolver's
// port is random, so no policy could name it. A Service cannot have a loopback endpoint, so it cannot pose as such a
// resolver.
func EffectiveDestination(protocol identity.Protocol, dialed, server netip.AddrPort) netip.AddrPort {
	if server.Addr().Is4() && server.Addr().IsLoopback() && isDNS(protocol, dialed.Port()) {
		return dialed
	}
	return server
}

func isDNS(protocol identity.Protocol, port uint16) bool {
	return port == DNSPort && (protocol == identity.UDP || protocol == identity.TCP)
}

// IsMatchedBy reports whether the egress rule r matches a query from clientNamespace to one of the DNS pods, by a
// selector or a CIDR. While there is no such pod, one with only the usual label and port names takes its place.
func (d ClusterDNS) IsMatchedBy(clientNamespace string, r Rule, protocol identity.Protocol) bool {
	pods := d.Pods
	if len(pods) == 0 {
		pods = []identity.Pod{{
			Namespace: DNSNamespace, Labels: map[string]string{DNSLabel: DNSLabelValue},
			Ports: []identity.NamedPort{{Name: "dns", Protocol: identity.UDP, Number: DNSPort}, {Name: "dns-tcp", Protocol: identity.TCP, Number: DNSPort}},
		}}
	}
	c := Cluster{Namespaces: []identity.Namespace{{Name: DNSNamespace, Labels: d.Namespace.Labels}}}
	return slices.ContainsFunc(pods, func(pod identity.Pod) bool {
		side, query := flowSide{direction: Egress, peer: &pod}, Flow{Protocol: protocol, Port: DNSPort}
		if !r.AllPorts && !slices.ContainsFunc(r.Ports, func(port Port) bool { return matchPort(port, side, query) }) {
			return false
		}
		return r.AllPeers || slices.ContainsFunc(r.Peers, func(peer Peer) bool {
			if peer.Block != nil {
				mayHaveNextPod := func(cidr netip.Prefix) bool { return peer.Block.Contains(cidr.Addr()) }
				return slices.ContainsFunc(pod.Addresses, peer.Block.Contains) || slices.ContainsFunc(d.PodCIDRs, mayHaveNextPod)
			}
			return peer.SelectsPods() && c.matchPodPeer(peer, &pod, clientNamespace)
		})
	})
}

// ClusterDNS returns c.DNS if it is set, and otherwise finds the DNS pods in c.
func (c Cluster) ClusterDNS() ClusterDNS {
	if c.DNS != nil {
		return *c.DNS
	}
	namespace, isKnown := c.findNamespace(DNSNamespace)
	var pods []identity.Pod
	for _, p := range c.Pods {
		if isKnown && IsDNSPod(p.Namespace, p.Labels[DNSLabel]) {
			pods = append(pods, p)
		}
	}
	return NewClusterDNS(namespace, pods, c.Nodes)
}
