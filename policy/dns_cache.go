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
}

// IsDNSCacheQuery reports whether f goes to NodeLocal DNSCache. The cache has no fixed IP, so it is recognized by its
// exemption from conntrack, which only the node's administrator can set up.
func (f Flow) IsDNSCacheQuery() bool { return f.Untracked && isDNS(f.Protocol, f.Port) }

// JudgedDestination returns the destination by which policies judge a connection that DNAT has sent from dialed to
// server. That is server, except for DNS that a node redirects to a loopback address, as kind does: the resolver's port
// is random, so no policy could name it. A Service cannot have a loopback endpoint, so it cannot pose as such a resolver.
func JudgedDestination(protocol identity.Protocol, dialed, server netip.AddrPort) netip.AddrPort {
	if server.Addr().Is4() && server.Addr().IsLoopback() && isDNS(protocol, dialed.Port()) {
		return dialed
	}
	return server
}

func isDNS(protocol identity.Protocol, port uint16) bool {
	return port == DNSPort && (protocol == identity.UDP || protocol == identity.TCP)
}

// IsMatchedBy reports whether the egress rule r of p matches a query to one of the DNS pods, by a selector or a CIDR.
// While there is no such pod, one with only the usual label and port names takes its place.
func (d ClusterDNS) IsMatchedBy(p Policy, r Rule, protocol identity.Protocol) bool {
	pods := d.Pods
	if len(pods) == 0 {
		pods = []identity.Pod{{
			Namespace: DNSNamespace, Labels: map[string]string{DNSLabel: DNSLabelValue},
			Ports: []identity.NamedPort{{Name: "dns", Protocol: identity.UDP, Number: DNSPort}, {Name: "dns-tcp", Protocol: identity.TCP, Number: DNSPort}},
		}}
	}
	c := Cluster{Namespaces: []identity.Namespace{{Name: DNSNamespace, Labels: d.Namespace.Labels}}}
	return slices.ContainsFunc(pods, func(pod identity.Pod) bool {
		e, query := flowSide{direction: Egress, peer: &pod}, Flow{Protocol: protocol, Port: DNSPort}
		if !r.AllPorts && !slices.ContainsFunc(r.Ports, func(port Port) bool { return matchPort(port, e, query) }) {
			return false
		}
		return r.AllPeers || slices.ContainsFunc(r.Peers, func(peer Peer) bool {
			if peer.Block != nil {
				return slices.ContainsFunc(pod.Addresses, peer.Block.Contains)
			}
			return peer.OfPods() && c.matchPeer(p, r.Action, peer, e)
		})
	})
}

// ClusterDNS returns c.DNS if it is set, and otherwise finds the DNS pods in c.
func (c Cluster) ClusterDNS() (d ClusterDNS) {
	if c.DNS != nil {
		return *c.DNS
	}
	d.Namespace, _ = c.findNamespace(DNSNamespace)
	for _, p := range c.Pods {
		if p.Namespace == d.Namespace.Name && p.Labels[DNSLabel] == DNSLabelValue {
			d.Pods = append(d.Pods, p)
		}
	}
	return d
}
