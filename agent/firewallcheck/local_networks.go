package firewallcheck

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// PodCIDRs returns the pod CIDRs of all nodes.
func (c Cluster) PodCIDRs() (all []netip.Prefix) {
	for _, n := range c.Nodes {
		all = append(all, n.PodCIDRs...)
	}
	return all
}

// overlappingNetworks reports each subnet of the node's interfaces that overlaps a pod CIDR.
func (h host) overlappingNetworks(c Cluster) (all []agentapi.Problem) {
	if len(c.Exceptions.PreviousInterfaces) > 0 {
		return nil // the previous plugin's bridge has the node's pod CIDR until the migration ends
	}
	podCIDRs := c.PodCIDRs()
	for _, a := range h.addresses {
		subnet, err := netip.ParsePrefix(a.IPNet.String())
		if err != nil || subnet.IsSingleIP() {
			continue
		}
		if i := slices.IndexFunc(podCIDRs, subnet.Overlaps); i >= 0 {
			all = appendNew(all, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodeLocalNetworkOverlap,
				Detail: fmt.Sprintf("the network %s of %s overlaps pod CIDR %s", subnet.Masked(), h.interfaceOf(subnet.Addr()), podCIDRs[i]),
			}))
		}
	}
	return all
}
