package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// startWithoutWaiting starts the new agents, and returns at once.
func (j simJoin) startWithoutWaiting() {
	for _, n := range j.added {
		n.agentFaults--
		n.resumeIfFaultFree()
	}
}

// TestIdleNewPeerIsNotQuietForever runs no pods, whose packets would end the wait. A quiet peer gets no probes and no
// messages, so nothing would report its broken tunnel.
func TestIdleNewPeerIsNotQuietForever(t *testing.T) {
	for name, fault := range map[string]func(*simNode) simFault{
		"no preshared key": func(n *simNode) simFault { return n.lateAgent(time.Hour, time.Hour) },
		"no session":       (*simNode).wireGuardBlocked,
	} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 2, []topology{"nn"}, func(s *simulation) {
				j := s.prepareJoin(1)
				s.begin(j.added[0].blockReadiness())
				s.begin(fault(j.old[0]))
				j.startWithoutWaiting()
				s.runFor(2 * firstKeyWait)
				for _, f := range s.flows {
					if len(f.from.agent.prober.Paths()) == 0 {
						s.fail("%s does not probe %s", f.from.name, f.to.name)
					}
					// Either node may initiate on the idle lane.
					for lane := range claim.Lanes {
						there, back := f.from.lanes[lane].peer(f.to.disk.keys[lane]), f.to.lanes[lane].peer(f.from.disk.keys[lane])
						if there.sentBytes+back.sentBytes == 0 {
							s.fail("neither node has started a handshake on lane %d", lane)
						}
					}
				}
			})
		})
	}
}

func TestNewNodeIsNotReadyUntilBothLanesHaveASession(t *testing.T) {
	const blocked = firstKeyWait + 5*time.Second // outlasts the quiet period, but not the wait for tunnels
	for lane := range claim.Lanes {
		t.Run(fmt.Sprint("lane ", lane), func(t *testing.T) {
			forSeeds(t, 4, []topology{"nn"}, func(s *simulation) {
				j := s.prepareJoin(1)
				old, added := j.old[0], j.added[0]
				s.inject(0, blocked, added.stalledLane(simStall{closedPort, old, lane}))
				s.inject(0, blocked, old.stalledLane(simStall{closedPort, added, lane}))
				start := s.now
				j.run(readinessLimit)
				if waited := s.now - start; waited < blocked || waited >= firstKeyWait+firstSessionWait {
					s.fail("got a ready node after %s, want one soon after the lane's port has opened, after %s", waited, blocked)
				}
			})
		})
	}
}
