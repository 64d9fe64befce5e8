package preflight

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/supernet"
)

// checkRemoteHosts reports the hosts in the pod range that have a connection with n. Kith drops every packet from a pod
// CIDR that arrives outside the tunnel, which would lock them out. The CLI's own IP says nothing about that, because
// NAT, a proxy or an SSH tunnel changes the IP that n sees.
func (c *clusterFacts) checkRemoteHosts(f findings, n *node) {
	const remedy = "Use a pod range without that host's network (kubeadm: podSubnet), and let the Nodes register again."
	for ip, idle := range n.facts.RemoteHosts {
		// A pod that lost its network could not close its connections. Unlike it, the CLI sends during the preflight.
		isSilent := idle > n.factsDelay
		switch owner := c.podCIDROwner(ip); {
		case c.podIPs[ip] || c.isCheckedElsewhere(n, ip):
		case owner == nil && !isSilent && supernet.AnyContains(slices.Concat(c.cfg.PodCIDRs, c.addresses.PodRanges), ip):
			f.addWarning(problems.PreflightPodCIDRCoversHost, n.Name, fmt.Sprintf("%s is connected to these nodes, and loses access once a new Node's pod CIDR contains it", ip), remedy)
		case owner == nil || n.agentReady: // a ready agent already routes the pod CIDRs, so nothing would change
		case isSilent:
			f.addWarning(problems.PreflightPodCIDRCoversHost, n.Name, fmt.Sprintf("%s has an idle connection to these nodes; unless it is a deleted pod, Kith would lock it out", ip), remedy)
		default:
			f.addError(problems.PreflightPodCIDRCoversHost, n.Name,
				fmt.Sprintf("%s is connected to these nodes, but is in the pod CIDRs %s of node %s, so Kith would lock it out", ip, owner.RequestedPodCIDRs, owner.Name),
				remedy+" If neither you nor the cluster needs that host, disconnect it.")
		}
	}
}

// podCIDROwner returns the node with a pod CIDR that contains ip, or nil.
func (c *clusterFacts) podCIDROwner(ip netip.Addr) *node {
	if i := slices.IndexFunc(c.nodes, func(n *node) bool { return supernet.AnyContains(n.RequestedPodCIDRs, ip) }); i >= 0 {
		return c.nodes[i]
	}
	return nil
}

// isCheckedElsewhere reports whether ip is a node's, or n has a route to ip that belongs to the previous plugin or that
// checkLeftovers or checkLocalNetworks reports.
func (c *clusterFacts) isCheckedElsewhere(n *node, ip netip.Addr) bool {
	isKnownRoute := func(r nodetask.Route) bool {
		return r.To.Contains(ip) && (c.leadsIntoPodCIDR(r) || r.Connected && c.podCIDROwner(ip) == nil)
	}
	return slices.ContainsFunc(n.facts.Routes, isKnownRoute) || slices.ContainsFunc(c.nodes, func(other *node) bool { return slices.Contains(other.InternalIPs, ip) })
}
