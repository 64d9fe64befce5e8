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
	for _, ip := range n.facts.RemoteHosts {
		owner := slices.IndexFunc(c.nodes, func(other *node) bool { return supernet.AnyContains(other.RequestedPodCIDRs, ip) })
		switch {
		case c.podIPs[ip] || c.routesAsPodIP(n, ip):
		case owner < 0 && supernet.AnyContains(slices.Concat(c.cfg.PodCIDRs, c.addresses.PodRanges), ip):
			f.addWarning(problems.PreflightPodCIDRCoversHost, n.Name, fmt.Sprintf("%s is connected to these nodes, and loses access once a new Node's pod CIDR contains it", ip), remedy)
		case owner >= 0 && !n.agentReady: // a ready agent already routes the pod CIDRs, so nothing would change
			f.addError(problems.PreflightPodCIDRCoversHost, n.Name,
				fmt.Sprintf("%s is connected to these nodes, but is in the pod CIDRs %s of node %s, so Kith would lock it out", ip, c.nodes[owner].RequestedPodCIDRs, c.nodes[owner].Name),
				remedy+" If neither you nor the cluster needs that host, disconnect it or run kith install --skip-preflight.")
		}
	}
}

// routesAsPodIP reports whether n has a route to ip within a pod CIDR. Such a route belongs to the previous plugin, or
// checkLeftovers reports it.
func (c *clusterFacts) routesAsPodIP(n *node, ip netip.Addr) bool {
	return slices.ContainsFunc(n.facts.Routes, func(r nodetask.Route) bool { return r.To.Contains(ip) && c.leadsIntoPodCIDR(r) })
}
