package manifest

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

// The texts of the notes that warn about ipBlocks that contain the cluster's pod or node IPs.
const (
	podIPBlockNote  = "policies whose ingress ipBlock allows any pod with a matching IP, regardless of labels (use podSelector or namespaceSelector for pods)"
	nodeIPBlockNote = "policies whose ingress ipBlock allows nodes, and therefore all NodePort clients (externalTrafficPolicy: Local preserves client IPs)"
)

// policiesAllowingClusterIPs returns the policies whose ingress ipBlocks allow pods, and those whose ipBlocks allow
// nodes. It ignores /0 blocks, which clearly intend to allow everything.
func (o *objectSet) policiesAllowingClusterIPs(podCIDRs []netip.Prefix) (pods, nodes []string) {
	var ranges []netip.Prefix
	for _, n := range o.cluster.Nodes {
		ranges = append(ranges, n.PodCIDRs...)
	}
	if len(ranges) == 0 {
		ranges = podCIDRs
	}
	for _, p := range o.cluster.Policies {
		blocks := allowedIngressBlocks(p)
		if slices.ContainsFunc(blocks, func(b policy.Block) bool { return o.blockContainsPods(b, ranges) }) {
			pods = append(pods, p.Key().String())
		}
		if slices.ContainsFunc(blocks, o.blockContainsNodes) {
			nodes = append(nodes, p.Key().String())
		}
	}
	return pods, nodes
}

// allowedIngressBlocks returns the ipBlocks from which a policy accepts ingress, except for /0 blocks.
func allowedIngressBlocks(p policy.Policy) []policy.Block {
	if p.Ingress == nil {
		return nil
	}
	var blocks []policy.Block
	for _, rule := range *p.Ingress {
		for _, peer := range rule.Peers {
			if peer.Block != nil && peer.Block.CIDR.Bits() > 0 && rule.Action == policy.Accept {
				blocks = append(blocks, *peer.Block)
			}
		}
	}
	return blocks
}

// blockContainsPods reports whether b contains the IP of a known pod, or could contain the IP of a future pod. The
// latter is assumed if b overlaps one of the pod CIDRs in ranges, and none of b's exceptions overlaps that CIDR.
func (o *objectSet) blockContainsPods(b policy.Block, ranges []netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(cidr netip.Prefix) bool {
		return b.CIDR.Overlaps(cidr) && !slices.ContainsFunc(b.Except, cidr.Overlaps)
	}) || slices.ContainsFunc(o.pods, func(p parsedPod) bool { return slices.ContainsFunc(p.Addresses, b.Contains) })
}

// blockContainsNodes reports whether an Accept rule with ipBlock b would allow traffic that a node itself sends to pods
// through the WireGuard mesh.
func (o *objectSet) blockContainsNodes(b policy.Block) bool {
	return slices.ContainsFunc(o.cluster.Nodes, func(n policy.Node) bool {
		return slices.ContainsFunc(n.Mesh, func(mesh netip.Addr) bool { return b.Contains(n.Behind(mesh, policy.Accept)) })
	})
}
