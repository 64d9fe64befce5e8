package policy

import (
	"fmt"
	"slices"
)

// peerIsUnknownPod reports whether the peer's IP is in a node's pod CIDRs but belongs to no known pod or node. Such a
// peer could be any pod, so evaluation fails closed: it matches every Deny rule that selects pods, and no Accept rule
// by label.
func (c Cluster) unknown(e end) bool {
	if _, inside := c.nodeOf(e.otherAddr); !inside || e.other != nil {
		return false
	}
	return !slices.ContainsFunc(c.Nodes, func(n Node) bool { return n.has(e.otherAddr) })
}

// deniesUnknownPod reports whether r is a Deny rule that could match f, given that the peer is an unknown pod.
func (c Cluster) deniesUnknown(r Rule, e end, f Flow) bool {
	if r.Action != Deny || !r.AllPeers && !slices.ContainsFunc(r.Peers, Peer.OfPods) || !c.unknown(e) {
		return false
	}
	return r.AllPorts || slices.ContainsFunc(r.Ports, func(p Port) bool {
		// An unknown pod's port names are unknown too, so any named port could match.
		return matchPort(p, e, f) || p.Name != "" && e.direction == Egress && p.Protocol == f.Protocol
	})
}

// unknownPodReason returns the end of the reason text for a flow that was denied because its peer is an unknown pod.
func notKnown(e end) string {
	return fmt.Sprintf(" denies it: %s is in the cluster and may be any pod, since no pod is known to have it", e.otherAddr)
}
