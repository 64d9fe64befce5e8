package policy

import (
	"fmt"
	"slices"
)

// peerIsUnknownPod reports whether the peer's IP is in a node's pod CIDRs but belongs to no known pod or node. The peer
// could then be any pod, so evaluation fails closed: the peer matches every Deny rule that selects pods, and no Accept
// rule that selects pods.
func (c Cluster) peerIsUnknownPod(side flowSide) bool {
	if _, inside := c.nodeOwningPodIP(side.peerAddr); !inside || side.peer != nil {
		return false
	}
	return !slices.ContainsFunc(c.Nodes, func(n Node) bool { return n.hasAddr(side.peerAddr) })
}

// deniesUnknownPod reports whether r is a Deny rule that could match f, given that the peer is an unknown pod.
func (c Cluster) deniesUnknownPod(r Rule, side flowSide, f Flow) bool {
	if r.Action != Deny || !r.AllPeers && !slices.ContainsFunc(r.Peers, Peer.SelectsPods) || !c.peerIsUnknownPod(side) {
		return false
	}
	return r.AllPorts || slices.ContainsFunc(r.Ports, func(p Port) bool {
		// An unknown pod's port names are unknown too, so any named port could match.
		return matchPort(p, side, f) || p.Name != "" && side.direction == Egress && p.Protocol == f.Protocol
	})
}

// unknownPodReason returns the end of the reason text for a flow that was denied because its peer is an unknown pod.
func unknownPodReason(side flowSide) string {
	return fmt.Sprintf(" denies it: %s is in the cluster and may be any pod, since no pod is known to have it", side.peerAddr)
}
