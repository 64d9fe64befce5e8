package problems

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
)

// MissingPodCIDRFamilies takes the pod CIDRs by node name. For each IP family that only some nodes have, it returns a
// problem with the sorted names of the other nodes. It ignores a node without pod CIDRs, which is PodCIDRMissing.
func MissingPodCIDRFamilies(podCIDRs map[string][]netip.Prefix) map[agentapi.Problem][]string {
	found := map[agentapi.Problem][]string{}
	for _, family := range []string{"IPv4", "IPv6"} {
		var lacking []string
		inUse := false
		for node, cidrs := range podCIDRs {
			if slices.ContainsFunc(cidrs, func(cidr netip.Prefix) bool { return phrase.Family(cidr.Addr()) == family }) {
				inUse = true
			} else if len(cidrs) > 0 {
				lacking = append(lacking, node)
			}
		}
		if inUse && len(lacking) > 0 {
			slices.Sort(lacking)
			detail := fmt.Sprintf("the Node has no %s pod CIDR, although other Nodes have one", family)
			found[WithDefaults(agentapi.Problem{Code: CodePodCIDRFamilyMissing, Detail: detail})] = lacking
		}
	}
	return found
}
