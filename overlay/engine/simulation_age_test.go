package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// startAfterRotations gives the nodes the key generation of an old cluster. No agent may have started yet.
func (s *simulation) startAfterRotations(rotations uint32, nodes []*simNode) {
	s.faultLog = append(s.faultLog, fmt.Sprintf("%d nodes start after %d rotations", len(nodes), rotations))
	for _, n := range nodes {
		n.disk.generation = claim.FirstGeneration + rotations
	}
}

func (s *simulation) randomAge() uint32 { return []uint32{2, 3, 52, 53}[s.random.IntN(4)] }

// TestKeysRotateAfterScaleUp adds nodes that outnumber the old ones, and that have to catch up.
func TestKeysRotateAfterScaleUp(t *testing.T) {
	for name, apart := range map[string]time.Duration{"together": 0, "new nodes meet first": 30 * time.Second} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 2, []topology{"nnn", "H pp", "nnnnn", "H p s"}, func(s *simulation) {
				old, added := s.nodes[:len(s.nodes)/2], s.nodes[len(s.nodes)/2:]
				s.startAfterRotations(s.randomAge(), old)
				for _, n := range added {
					n.joinsEagerly = true
					s.inject(0, s.randomDuration(10*time.Second, 12*time.Second), n.reboot())
					for _, peer := range old {
						s.inject(0, apart, n.partition(peer))
					}
				}
				s.verifyRecovery(recoveryLimit)
				start := s.now
				s.rotate(old[0], 1, keyAgreementLimit)
				s.runFor(2 * simPacketInterval)
				s.verifyNoLossAfter(start)
				s.verifyProtectedAfter(start)
			})
		})
	}
}

// TestSkippedGenerationsAreFollowedByRotation shows a node a peer that is far ahead, and removes that peer before the
// node has caught up.
func TestSkippedGenerationsAreFollowedByRotation(t *testing.T) {
	forSeeds(t, 1, []topology{"nn"}, func(s *simulation) {
		old, added := s.nodes[0], s.nodes[1]
		s.verifyRecovery(recoveryLimit)
		keys := added.disk.keys
		s.begin(old.agentRestart())
		s.begin(added.lateWatch())
		added.agent.known.claims[old.index].Generation += 52
		added.agent.reconcile()
		added.agent.known.claims[old.index] = claim.Claim{}
		if s.runFor(2 * rekeyHoldTime); added.disk.keys == keys {
			s.fail("%s reached generation %d, but replaced no key", added.name, added.disk.generation)
		}
	})
}

// TestOldMeshRecoversFromRandomFaults runs the scenario of TestMeshRecoversFromRandomFaults on an old cluster, in which
// one clock steps forward.
func TestOldMeshRecoversFromRandomFaults(t *testing.T) {
	forSeeds(t, 5, allTopologies(), func(s *simulation) {
		s.separateClocks = true
		s.startAfterRotations(s.randomAge(), s.nodes)
		s.inject(s.randomDuration(0, time.Minute), 0, s.randomNode().clockStep(s.randomDuration(0, time.Hour)))
		runRandomFaultScenario(s)
	})
}
