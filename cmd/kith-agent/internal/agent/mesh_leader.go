package agent

import "github.com/kithnet/kith/overlay"

// conditionWriter returns the node whose agent writes the status conditions of ClusterNetworkPolicies: the first live
// node by name. A node that responds through the tunnel counts as alive, so that agents agree on the writer even while
// gossip is partitioned.
func (mc *meshComponent) conditionWriter() string {
	m := mc.joined.Get()
	if m == nil {
		return mc.node
	}
	writer := firstAlive(mc.node, m.gossip.Members())
	for _, p := range m.prober.Paths() {
		if !p.Responsive.IsZero() {
			writer = min(writer, p.Node)
		}
	}
	return writer
}

// liveNodes returns this node and the live members, or nothing until this node has joined the mesh.
func (mc *meshComponent) liveNodes() []string {
	m := mc.joined.Get()
	if m == nil {
		return nil
	}
	live := []string{mc.node}
	for _, member := range m.gossip.Members() {
		if member.Alive && member.Name != mc.node {
			live = append(live, member.Name)
		}
	}
	return live
}

// respondingNodes is like liveNodes, but adds the nodes that respond through the tunnel while gossip is partitioned. It
// may repeat a name.
func (mc *meshComponent) respondingNodes() []string {
	all := mc.liveNodes()
	for _, p := range mc.probePaths() {
		if !p.Responsive.IsZero() {
			all = append(all, p.Node)
		}
	}
	return all
}

// isFirstAlive reports whether node's name sorts before those of all other live members. The agent on the first node is
// the leader, which reports cluster-wide problems.
func isFirstAlive(node string, members []overlay.Member) bool {
	return firstAlive(node, members) == node
}

// firstAlive returns the name that sorts first among node and the live members.
func firstAlive(node string, members []overlay.Member) string {
	for _, m := range members {
		if m.Alive {
			node = min(node, m.Name)
		}
	}
	return node
}
