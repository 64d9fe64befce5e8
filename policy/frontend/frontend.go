// Package frontend models how outside clients reach pods through Services, for the commands that advise on policies.
//
// With externalTrafficPolicy: Cluster, a policy sees the client's IP if the receiving node runs the pod. Otherwise it
// sees the receiving node's IP. A recording shows only one placement, so advice must derive the other from the Service.
//
// A load balancer that is a proxy connects to a NodePort from its own IPs, so no policy sees a client. Not every
// proxy shows in the Service's status: Hetzner and OpenStack publish ipMode: VIP unless the PROXY protocol is on.
// Advice that needs the clients' IPs must therefore state that condition.
//
// Out of scope: reading Services (cli/manifest) and tracing one connection (policy/why).
package frontend

import (
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Port is one port of a Service that has a selector.
type Port struct {
	Namespace, Service string
	Selector           labels.Selector
	Target             policy.Port
	NodePort           uint16 // 0 if there is none, or if it is not assigned yet
	IsRouted           bool   // an Ingress or a route leads to the port
	IsExternal         bool   // the Service has a NodePort, a load balancer or an external IP
	IsLocal            bool   // externalTrafficPolicy is Local
	IsLoadBalancer     bool
	// IsProxied is set if the Service's status indicates a proxy: it has ipMode: Proxy, or a hostname without an IP.
	IsProxied bool
	// Families has the unspecified address of each of the Service's IP families. It is empty if the manifest names
	// none.
	Families []netip.Addr
	// SourceRanges are the loadBalancerSourceRanges, if those may be the IPs from which the nodes receive the clients.
	// A hostname keeps them, because it proves no proxy: an AWS Network Load Balancer preserves the clients' IPs.
	SourceRanges []netip.Prefix
}

// Name returns the Service's namespace/name.
func (p Port) Name() string { return p.Namespace + "/" + p.Service }

// IsForwarded reports whether any node accepts outside clients, and masquerades them toward a pod on another node.
func (p Port) IsForwarded() bool { return p.IsExternal && !p.IsLocal }

// TargetPortOn returns the number of the target port on a pod, or 0 if the pod is no backend of the port.
func (p Port) TargetPortOn(pod identity.Pod) uint16 {
	if pod.Namespace != p.Namespace || !p.Selector.Matches(labels.Set(pod.Labels)) {
		return 0
	}
	if p.Target.Name == "" {
		return p.Target.First
	}
	if numbers := identity.PortNumbers(pod.Ports, p.Target.Protocol, p.Target.Name); len(numbers) > 0 {
		return numbers[0]
	}
	return 0
}

// ClientRanges returns the networks from which the Service accepts outside clients in the IP family of familyOf.
// kube-proxy admits every client of a family that has no source range.
func (p Port) ClientRanges(familyOf netip.Addr) []netip.Prefix {
	ranges := slices.DeleteFunc(slices.Clone(p.SourceRanges), func(r netip.Prefix) bool { return r.Addr().Is4() != familyOf.Is4() })
	if len(ranges) == 0 {
		return []netip.Prefix{netip.PrefixFrom(familyOf, 0).Masked()}
	}
	return ranges
}

// NodeSourceIPs returns the IP with which each node matches an ipBlock when it forwards a client in the family of
// familyOf.
func NodeSourceIPs(nodes []policy.Node, familyOf netip.Addr) (all []netip.Addr) {
	for _, n := range nodes {
		candidates := slices.Concat(n.Addresses, n.MeshIPs)
		if i := slices.IndexFunc(candidates, func(a netip.Addr) bool { return a.Is4() == familyOf.Is4() }); i >= 0 {
			all = append(all, candidates[i])
		}
	}
	return all
}
