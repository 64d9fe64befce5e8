package matrix

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// peerFilter rules out policies that have no rule for a pod, faster than their selectors can. Its numbers are indexes
// into the cluster's policies.
type peerFilter struct {
	byPeerLabel     labelindex.Selectors
	ignoresLabels   []bool // the policy has a rule that matches pods with any labels
	hasCIDR         []bool
	candidatesByPod map[*identity.Pod][]int // results of byPeerLabel
}

// maxCandidates bounds the memory for a pod. A pod with that many candidates passes the filter for every policy.
const maxCandidates = 64

func newPeerFilter(policies []policy.Policy) *peerFilter {
	f := &peerFilter{
		byPeerLabel: labelindex.Selectors{}, candidatesByPod: map[*identity.Pod][]int{},
		ignoresLabels: make([]bool, len(policies)), hasCIDR: make([]bool, len(policies)),
	}
	for i, p := range policies {
		for _, rule := range p.AllRules() {
			f.ignoresLabels[i] = f.ignoresLabels[i] || rule.AllPeers
			for _, peer := range rule.Peers {
				switch {
				case peer.Block != nil:
					f.hasCIDR[i] = true
				case peer.Pods == nil:
				case peer.Pods.Empty():
					f.ignoresLabels[i] = true
				case peer.OwnNamespace:
					f.byPeerLabel.Add(i, p.Namespace, peer.Pods)
				default:
					f.byPeerLabel.Add(i, "", peer.Pods)
				}
			}
		}
	}
	return f
}

// mayMatch is false only if no rule of policy i matches peer, which must be a pod's IP.
func (f *peerFilter) mayMatch(i int, peer *addrInfo) bool {
	if f.ignoresLabels[i] || f.hasCIDR[i] && peer.isInBlock {
		return true
	}
	candidates, known := f.candidatesByPod[peer.pod]
	if !known {
		candidates = f.byPeerLabel.Candidates(peer.pod.Namespace, peer.pod.Labels)
		candidates = slices.Clone(candidates[:min(len(candidates), maxCandidates)])
		f.candidatesByPod[peer.pod] = candidates
	}
	_, found := slices.BinarySearch(candidates, i)
	return found || len(candidates) == maxCandidates
}
