package preflight

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
)

// checkRelayRange reports Service ranges that overlap the relay addresses. Once the cluster has a hub, the agents drop
// all but relayed traffic to the relay addresses. Pod CIDRs need no such check, because overlay.Grant rejects a pod
// CIDR in that range.
func (c *clusterFacts) checkRelayRange(f findings) {
	add := f.addWarning
	if slices.ContainsFunc(c.nodes, func(n *node) bool { return n.Endpoint != "" || n.Labels[overlay.SiteLabel] != "" }) {
		add = f.addError
	}
	for _, cidr := range c.addresses.ServiceCIDRs {
		if cidr.Overlaps(overlay.RelayRange()) {
			add(problems.PreflightServiceCIDRReserved, "",
				fmt.Sprintf("the Service range %s overlaps Kith's relay addresses %s, and is unreachable in a cluster with a hub", cidr, overlay.RelayRange()),
				"Use another Service range, or neither sites nor hubs.")
		}
	}
}
