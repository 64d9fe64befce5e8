package lint

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// The texts of the notes that warn about ipBlocks that contain the cluster's pod or node IPs.
const (
	PodIPBlockNote  = "policies whose ingress ipBlock allows any pod with a matching IP, regardless of labels (use podSelector or namespaceSelector for pods)"
	NodeIPBlockNote = "policies whose ingress ipBlock allows nodes, and therefore all NodePort clients (externalTrafficPolicy: Local preserves client IPs, except behind a proxy)"
)

// Notes calls add with each remark that may explain a surprising verdict, and the policies that it applies to. Unlike a
// finding, a note may describe what the author intended.
func Notes(c policy.Cluster, podCIDRs []netip.Prefix, add func(remark string, policies []string)) {
	selectNoPod, noNamespace := unusedPolicies(c)
	add("policies whose namespace has no Namespace object or pod in the input", noNamespace)
	add("policies that select no pod in the input", selectNoPod)
	var conflicts, misspelled []string
	for _, pair := range priorityConflicts(c) {
		conflicts = append(conflicts, pair[0].Name+" and "+pair[1].Name)
	}
	add("policies with the same tier and priority but different actions for a pod (the API leaves their order undefined; Kith sorts by name)", conflicts)
	for _, p := range c.AllEnforced().Policies {
		for _, peer := range p.AllPeers() {
			if key := misspelledKey(peer); key != "" {
				misspelled = append(misspelled, fmt.Sprintf("%s (%s)", p.Key(), key))
			}
		}
	}
	add("peers that select pods by an ordinary label, because its key is none of "+reservedKeys, slices.Compact(misspelled))
	pods, nodes := policiesAllowingClusterIPs(c, podCIDRs)
	add(PodIPBlockNote, pods)
	add(NodeIPBlockNote, nodes)
}

// policiesAllowingClusterIPs returns the policies whose ingress ipBlocks allow pods, and those whose ipBlocks allow
// nodes. It ignores /0 blocks, which clearly intend to allow everything.
func policiesAllowingClusterIPs(c policy.Cluster, podCIDRs []netip.Prefix) (pods, nodes []string) {
	var ranges []netip.Prefix
	for _, n := range c.Nodes {
		ranges = append(ranges, n.PodCIDRs...)
	}
	if len(ranges) == 0 {
		ranges = podCIDRs
	}
	var podIPs []netip.Addr
	for _, p := range c.Pods {
		for _, a := range p.Addresses {
			podIPs = append(podIPs, a.Unmap())
		}
	}
	slices.SortFunc(podIPs, netip.Addr.Compare)
	for _, p := range c.Policies {
		blocks := allowedIngressBlocks(p)
		if slices.ContainsFunc(blocks, func(b policy.IPBlock) bool { return blockContainsPods(b, podIPs, ranges) }) {
			pods = append(pods, p.Key().String())
		}
		if slices.ContainsFunc(blocks, func(b policy.IPBlock) bool { return blockContainsNodes(c, b) }) {
			nodes = append(nodes, p.Key().String())
		}
	}
	return pods, nodes
}

// allowedIngressBlocks returns the ipBlocks from which a policy accepts ingress, except for /0 blocks.
func allowedIngressBlocks(p policy.Policy) []policy.IPBlock {
	if p.Ingress == nil {
		return nil
	}
	var blocks []policy.IPBlock
	for _, rule := range *p.Ingress {
		for _, peer := range rule.Peers {
			if peer.Block != nil && peer.Block.CIDR.Bits() > 0 && rule.Action == policy.Accept {
				blocks = append(blocks, *peer.Block)
			}
		}
	}
	return blocks
}

// blockContainsPods reports whether b contains one of the sorted podIPs, or could contain the IP of a future pod. The
// latter is assumed if b overlaps one of the pod CIDRs in ranges, and none of b's exceptions overlaps that CIDR.
func blockContainsPods(b policy.IPBlock, podIPs []netip.Addr, ranges []netip.Prefix) bool {
	i, _ := slices.BinarySearchFunc(podIPs, b.CIDR.Masked().Addr(), netip.Addr.Compare)
	for ; i < len(podIPs) && b.CIDR.Contains(podIPs[i]); i++ {
		if b.Contains(podIPs[i]) {
			return true
		}
	}
	return slices.ContainsFunc(ranges, func(cidr netip.Prefix) bool {
		return b.CIDR.Overlaps(cidr) && !slices.ContainsFunc(b.Except, cidr.Overlaps)
	})
}

// blockContainsNodes reports whether an Accept rule with ipBlock b would allow traffic that a node itself sends to pods
// through the WireGuard mesh.
func blockContainsNodes(c policy.Cluster, b policy.IPBlock) bool {
	return slices.ContainsFunc(c.Nodes, func(n policy.Node) bool {
		return slices.ContainsFunc(n.MeshIPs, func(mesh netip.Addr) bool { return b.Contains(n.NodeIPForMeshIP(mesh, policy.Accept)) })
	})
}

// unusedPolicies returns the policies that select no pod and, separately, those whose namespace is not in the input.
func unusedPolicies(c policy.Cluster) (selectNoPod, noNamespace []string) {
	namespaces := map[string]identity.Namespace{}
	for _, ns := range c.Namespaces {
		namespaces[ns.Name] = ns
	}
	isUsed := labelindex.SelectAny(c)
	for i, p := range c.Policies {
		_, known := namespaces[p.Namespace]
		switch {
		case p.Namespace != "" && !known:
			noNamespace = append(noNamespace, p.Key().String())
		case !isUsed[i]:
			selectNoPod = append(selectNoPod, p.Key().String())
		}
	}
	return selectNoPod, noNamespace
}
