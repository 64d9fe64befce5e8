package preflight

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// tunneledPeerIPs returns the IPs of one other node, as a sample of those from which encryptPodsToNodes alone makes
// connections to n arrive through the tunnel. It returns nil if there is no such node.
func (c *clusterFacts) tunneledPeerIPs(n *node) []netip.Addr {
	i := slices.IndexFunc(c.nodes, func(other *node) bool { return other != n && other.hasSupportedPlatform() && n.isInSiteOf(other) })
	if i < 0 || !c.cfg.EncryptPodsToNodes || c.cfg.EncryptNodes {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.nodes[i].InternalIPs), func(ip netip.Addr) bool {
		podsHaveFamily := slices.ContainsFunc(n.RequestedPodCIDRs, func(cidr netip.Prefix) bool { return cidr.Addr().Is4() == ip.Is4() })
		return !podsHaveFamily || !c.inNodeTrafficCIDRs(ip)
	})
}

// inNodeTrafficCIDRs reports whether nodeTraffic.cidrs lets the tunnel carry a node IP.
func (c *clusterFacts) inNodeTrafficCIDRs(ip netip.Addr) bool {
	cidrs := c.cfg.NodeTraffic.CIDRs
	return len(cidrs) == 0 || slices.ContainsFunc(cidrs, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// checkPodsToNodes reports what the node has found for the tunneledPeerIPs.
func checkPodsToNodes(f findings, n *node) {
	// The key comes first, because the node's remedy may end with a command.
	const alternative = "Fix the node, or set encryptPodsToNodes: false to leave pods' connections to nodes unencrypted. "
	for _, p := range n.facts.PodsToNodesProblems {
		if p.Severity == agentapi.SeverityError || p.Code == problems.PreflightKernelFeatureMissing {
			f.addError(p.Code, n.Name, p.Detail, alternative+p.Remedy)
		} else {
			f.addWarning(p.Code, n.Name, p.Detail, alternative+p.Remedy)
		}
	}
}
