package diff

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy/labelindex"
)

// peerIndex finds the peers that may match an address class. Its numbers are indexes into policyRefs.peers.
type peerIndex struct {
	byLabel       labelindex.Selectors
	byPrefix      map[netip.Prefix][]int
	prefixLengths []int // those in byPrefix
	others        []int // the peers in neither index
}

func newPeerIndex(peers []scopedPeer) peerIndex {
	x := peerIndex{byLabel: labelindex.Selectors{}, byPrefix: map[netip.Prefix][]int{}}
	for i, p := range peers {
		switch {
		case p.addresses != nil:
			for _, prefix := range p.addresses.Prefixes() {
				x.byPrefix[prefix], x.prefixLengths = append(x.byPrefix[prefix], i), append(x.prefixLengths, prefix.Bits())
			}
		case !p.SelectsPods():
			x.others = append(x.others, i)
		case p.OwnNamespace:
			x.byLabel.Add(i, p.namespace, p.Pods)
		default:
			x.byLabel.Add(i, "", p.Pods)
		}
	}
	x.prefixLengths = slices.Compact(sortInPlace(x.prefixLengths))
	return x
}

// containing returns the peers whose CIDRs contain a.
func (x peerIndex) containing(a netip.Addr) (peers []int) {
	for _, bits := range x.prefixLengths {
		prefix, _ := a.Prefix(bits) // too many bits give the zero Prefix, which no peer has
		peers = append(peers, x.byPrefix[prefix]...)
	}
	return sortInPlace(peers)
}

// candidates returns a sorted superset of the peers for which peerMatchBits is not zero.
func (x peerIndex) candidates(class *addrClass) []int {
	peers := append(x.containing(class.address.Unmap()), x.others...)
	if class.pod != nil {
		peers = append(peers, x.byLabel.Candidates(class.pod.Namespace, class.pod.Labels)...)
	}
	if class.node != nil { // a CIDR matches a mesh IP by the node's other IPs
		for _, a := range class.node.AllIPs() {
			peers = append(peers, x.containing(a)...)
		}
	}
	return slices.Compact(sortInPlace(peers))
}
