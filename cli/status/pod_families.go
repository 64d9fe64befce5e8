package status

import (
	"net/netip"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/problems"
	overlaykube "github.com/kithnet/kith/overlay/kube"
)

// missingPodCIDRFamilies reports the nodes that lack an IP family of the others, as during a conversion to dual stack.
// It compares the Nodes' specs, because the agents report a pod CIDR that they reject as PodCIDRRefused.
func missingPodCIDRFamilies(nodes []cluster.NodeStatus) (all []observation) {
	podCIDRs := map[string][]netip.Prefix{}
	for _, n := range nodes {
		if n.Object != nil {
			podCIDRs[n.Node] = overlaykube.ToMeshNode(n.Object).RequestedPodCIDRs
		}
	}
	for p, lacking := range problems.MissingPodCIDRFamilies(podCIDRs) {
		for _, node := range lacking {
			all = append(all, observation{p, node})
		}
	}
	return all
}
