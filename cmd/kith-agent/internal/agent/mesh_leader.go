package agent

import "github.com/kithnet/kith/overlay"

// conditionWriter returns the node whose agent writes conditions. A node that responds through the tunnel counts as
// alive, so that agents agree on the writer even while gossip is partitioned.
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

// isFirstAlive reports whether node sorts before all other live members. That agent writes what all agents observe.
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
