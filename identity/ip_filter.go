package identity

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
)

// IPFilter filters the IPs in pod statuses, and accepts only those inside the pod CIDRs of the pod's own node. This is
// needed because a kubelet can create a pod with any namespace and labels on its node, and write any IP into its
// status. Accepted IPs stay accepted when the node is deleted, because its pods may outlive it. An IPFilter is not safe
// for concurrent use.
type IPFilter struct {
	podCIDRs map[string][]netip.Prefix // keyed by node name
	// pods that have at least one rejected IP, stored with all their original IPs
	rejectedPods map[PodKey]Pod
}

// NewIPFilter returns an IPFilter that rejects all IPs until SetPodCIDRs provides the nodes' pod CIDRs.
func NewIPFilter() *IPFilter { return &IPFilter{rejectedPods: map[PodKey]Pod{}} }

// Filter returns p with only its accepted IPs.
func (s *IPFilter) Filter(p Pod) Pod {
	accepted := slices.DeleteFunc(slices.Clone(p.Addresses), func(a netip.Addr) bool {
		return !slices.ContainsFunc(s.podCIDRs[p.Node], func(cidr netip.Prefix) bool { return cidr.Contains(a) })
	})
	if len(accepted) == len(p.Addresses) {
		delete(s.rejectedPods, p.Key())
		return p
	}
	s.rejectedPods[p.Key()] = p
	p.Addresses = accepted
	return p
}

// FilterAll is like Pod for the complete list of pods. It discards the state of any pod that is not in the list.
func (s *IPFilter) FilterAll(all []Pod) []Pod {
	clear(s.rejectedPods)
	out := make([]Pod, len(all))
	for i, p := range all {
		out[i] = s.Filter(p)
	}
	return out
}

// Forget discards the state of a deleted pod.
func (s *IPFilter) Forget(k PodKey) { delete(s.rejectedPods, k) }

// SetPodCIDRs sets the pod CIDRs of all nodes, keyed by node name. If they have changed, it filters the pods with
// rejected IPs again and returns them.
func (s *IPFilter) SetPodCIDRs(podCIDRs map[string][]netip.Prefix) []Pod {
	if maps.EqualFunc(s.podCIDRs, podCIDRs, slices.Equal) {
		return nil
	}
	s.podCIDRs = podCIDRs
	var out []Pod
	for _, p := range slices.Collect(maps.Values(s.rejectedPods)) {
		out = append(out, s.Filter(p))
	}
	return out
}

// WithRejectedIPs returns the pods that have a rejected IP, with all their original IPs, sorted by namespace and name.
// It omits pods whose node has no known pod CIDRs yet.
func (s *IPFilter) WithRejectedIPs() []Pod {
	var out []Pod
	for _, p := range s.rejectedPods {
		if p.Node == "" || len(s.podCIDRs[p.Node]) > 0 {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(a, b Pod) int { return cmp.Compare(a.Key().String(), b.Key().String()) })
	return out
}

// UnverifiedIPs returns the IPs that are rejected because their pod's node has no known pod CIDRs, as after its
// deletion.
func (s *IPFilter) UnverifiedIPs() (ips []netip.Addr) {
	for _, p := range s.rejectedPods {
		if p.Node != "" && len(s.podCIDRs[p.Node]) == 0 {
			ips = append(ips, p.Addresses...)
		}
	}
	return ips
}
