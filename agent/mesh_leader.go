package agent

import (
	"slices"

	"github.com/kithnet/kith/overlay"
)

// liveNodes returns the sorted names of the nodes whose agents are alive, including this node. It returns nil until
// this node has joined the mesh. Conditions, Events, the traffic history and the node firewall all use this view.
func (mc *meshComponent) liveNodes() []string {
	m := mc.joined.Get()
	if m == nil {
		return nil
	}
	return liveNodeNames(mc.node, m.gossip.Members(), m.prober.Responsive())
}

// liveNodeNames returns self, the live members and the nodes that respond to probes, sorted and without duplicates.
// Probes count so that agents agree on the leader even while gossip is partitioned.
func liveNodeNames(self string, members []overlay.Member, responsive []string) []string {
	live := append([]string{self}, responsive...)
	for _, m := range members {
		if m.Alive {
			live = append(live, m.Name)
		}
	}
	slices.Sort(live)
	return slices.Compact(live)
}

// leader returns the node whose agent writes status conditions and cluster-wide Events: the first live node by name.
// That rule must not change, because agents of different versions must agree during a rollout. Until this node has
// joined the mesh, leader returns this node. All nodes agree on the leader even while gossip is partitioned, if the
// tunnels work.
func (mc *meshComponent) leader() string {
	if live := mc.liveNodes(); len(live) > 0 {
		return live[0]
	}
	return mc.node
}

// isLeader reports whether this node has joined the mesh and is the leader.
func (mc *meshComponent) isLeader() bool { return mc.joined.Get() != nil && mc.leader() == mc.node }
