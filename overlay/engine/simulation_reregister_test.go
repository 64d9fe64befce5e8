package engine

import (
	"slices"
	"testing"
	"time"
)

// nodeDeletion returns a fault that deletes the Node, which then registers again with a new UID and the same pod CIDR.
func (n *simNode) nodeDeletion() simFault {
	return simFault{"the Node " + n.name + " is deleted", func() func() {
		for _, o := range n.sim.nodes {
			o.watchFaults++
			o.agent.known.nodes = slices.Delete(slices.Clone(o.agent.known.nodes), n.index, n.index+1)
			o.agent.reconcileSoon()
		}
		return func() {
			n.exemptAfterKeyLoss()
			n.sim.api.nodes[n.index].UID += "-again"
			n.sim.api.version++
			for _, o := range n.sim.nodes {
				o.watchFaults--
			}
		}
	}}
}

// TestReregisteredNodeRecoversPromptly covers a node that keeps its keys, sessions and pods, while its peers forget it.
func TestReregisteredNodeRecoversPromptly(t *testing.T) {
	forSeeds(t, 8, []topology{"nnn"}, func(s *simulation) {
		s.startAfterRotations(s.randomAge(), s.nodes)
		s.runFor(s.randomDuration(40*time.Second, 50*time.Second))
		s.inject(0, 2*time.Second, s.randomNode().nodeDeletion())
		s.runFor(time.Minute)
		s.verifyRecovery(secondRequesterDelay + wgRekeyTimeout)
	})
}
