package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay/claim"
)

// slowLimit is how long a negotiation or a rotation may take on slow nodes.
const slowLimit = 2 * time.Minute

func (s *simulation) verifyProtectedAfter(limit time.Duration) {
	for _, f := range s.flows {
		if f.lastKeyless > limit {
			s.fail("%s sent pod traffic to %s without a preshared key at %.1f s", f.from.name, f.to.name, f.lastKeyless.Seconds())
		}
	}
}

func (n *simNode) gossipBlocked(peer *simNode) simFault {
	between := func(from, to *simNode) bool {
		return n.isSenderOrReceiver(from, to) && peer.isSenderOrReceiver(from, to)
	}
	name := fmt.Sprintf("a firewall drops gossip between %s and %s", n.name, peer.name)
	return n.sim.dropPackets(name, linkFault{matches: between, loss: 1, sparesWireGuard: true})
}

func TestSlowNodesNegotiateAndRotateKeys(t *testing.T) {
	for name, slowness := range map[string]func(*simNode) simFault{
		"round trip of 4s":        func(n *simNode) simFault { return n.lateAgent(2*time.Second, 2*time.Second) },
		"round trip of 8s":        func(n *simNode) simFault { return n.lateAgent(4*time.Second, 4*time.Second) },
		"round trip of up to 8s":  func(n *simNode) simFault { return n.lateAgent(0, 4*time.Second) },
		"reconciliation every 4s": func(n *simNode) simFault { return n.slowReconciliations(4 * time.Second) },
		"one starved agent":       func(n *simNode) simFault { return n.sim.nodes[1].slowReconciliations(8 * time.Second) },
		"late packets":            func(n *simNode) simFault { return n.latePackets(time.Second, 2*time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 3, []topology{"nn", "nnn", "H p"}, func(s *simulation) {
				for _, n := range s.nodes {
					s.begin(slowness(n))
				}
				s.runUntil(slowLimit, s.describeUnconvergedPair)
				s.runFor(recoveryLimit)
				start := s.now
				s.rotate(s.nodes[s.random.IntN(len(s.nodes))], 2, 2*slowLimit)
				s.runFor(recoveryLimit)
				s.verifyNoLossAfter(start)
				s.verifyProtectedAfter(start)
			})
		})
	}
}

// TestSlowNegotiationDerivesOneKey counts keys, because each costs a disk write, a new WireGuard peer and a handshake.
func TestSlowNegotiationDerivesOneKey(t *testing.T) {
	forSeeds(t, 4, []topology{"nn"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		before := len(s.savedKeys)
		for _, n := range s.nodes {
			s.begin(n.lateAgent(4*time.Second, 4*time.Second))
		}
		s.rotate(s.nodes[0], 1, slowLimit)
		if got := len(s.savedKeys) - before; got != 1 {
			s.fail("got %d new preshared keys in one rotation, want 1", got)
		}
	})
}

// TestLongPartitionWithinSiteKeepsPresharedKeys restores WireGuard before gossip. The third node keeps the two others
// alive in gossip, so their keys appear to fail.
func TestLongPartitionWithinSiteKeepsPresharedKeys(t *testing.T) {
	forSeeds(t, 2, []topology{"nnn"}, func(s *simulation) {
		s.runToSteadyState()
		a, b, start := s.nodes[1], s.nodes[2], s.now
		s.inject(0, 4*time.Minute, a.partition(b))
		s.inject(0, 5*time.Minute, a.gossipBlocked(b))
		s.verifyRecovery(recoveryLimit)
		s.verifyProtectedAfter(start)
		s.verifyNoLossAfter(start + 4*time.Minute + recoveryLimit)
	})
}

func TestTrafficWithoutPresharedKeyIsReported(t *testing.T) {
	forSeeds(t, 1, []topology{"nnn"}, func(s *simulation) {
		verifyReporters := func(want ...*simNode) {
			for _, n := range s.nodes {
				got := slices.ContainsFunc(n.agent.laneSelector.Problems(), func(p agentapi.Problem) bool {
					return p.Code == agentapi.CodePresharedKeyMissing
				})
				if got != slices.Contains(want, n) {
					s.fail("%s reports a missing preshared key: got %t, want %t", n.name, got, !got)
				}
			}
		}
		a, b := s.nodes[1], s.nodes[2]
		s.inject(0, time.Minute, a.gossipBlocked(b))
		s.runFor(20 * time.Second)
		verifyReporters()
		s.runFor(30 * time.Second)
		verifyReporters(a, b)
		s.verifyRecovery(recoveryLimit)
		verifyReporters()
	})
}

func TestUnfinishedRotationNamesTheNodeThatItWaitsFor(t *testing.T) {
	for name, obstacle := range map[string]func(a, b *simNode) simFault{
		"stopped agent":  func(_, b *simNode) simFault { return b.agentRestart() },
		"no negotiation": (*simNode).gossipBlocked,
	} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 1, []topology{"nnn"}, func(s *simulation) {
				s.verifyRecovery(recoveryLimit)
				a, b := s.nodes[1], s.nodes[2]
				verifyHeldBy := func(want ...string) {
					if got := a.agent.laneSelector.Status().BlockedBy; !slices.Equal(got, want) {
						s.fail("got a rotation that waits for %v, want %v", got, want)
					}
				}
				s.inject(0, 90*time.Second, obstacle(a, b))
				s.inject(0, 0, a.keyRotation())
				s.runFor(30 * time.Second)
				verifyHeldBy()
				s.runFor(50 * time.Second)
				verifyHeldBy(b.name)
				s.verifyRecovery(recoveryLimit)
				verifyHeldBy()
			})
		})
	}
}

// TestRestartFromCacheKeepsRotatedKeys restarts an agent whose periodic write of the cache has not finished since its
// peer rotated. The agent reconciles before it receives anything from the API server or from gossip.
func TestRestartFromCacheKeepsRotatedKeys(t *testing.T) {
	forSeeds(t, 2, singleSiteTopologies(), func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		n, start := s.nodes[1], s.now
		n.agent.cacheTimer.onExpire = func() {}
		s.rotate(n, 1, keyAgreementLimit)
		n.stopAgent()
		n.startAgent()
		n.agent.reconcile()
		s.runFor(recoveryLimit)
		s.verifyNoLossAfter(start)
		s.verifyProtectedAfter(start)
	})
}

// TestPairRegainsPresharedKeyAfterMissedRotations isolates a node while either it or the majority replaces both
// WireGuard keys. WireGuard returns before gossip, so a lane is already in use when the negotiation begins.
func TestPairRegainsPresharedKeyAfterMissedRotations(t *testing.T) {
	for name, rotating := range map[string]int{"the majority rotates": 0, "the isolated node rotates": 1} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 1, []topology{"nnn"}, func(s *simulation) {
				s.verifyRecovery(recoveryLimit)
				isolated := s.nodes[1]
				s.inject(0, 4*time.Minute, isolated.uplinkOutage())
				for _, peer := range without(s.nodes, isolated) {
					s.inject(0, 4*time.Minute+20*time.Second, isolated.gossipBlocked(peer))
				}
				s.inject(wgRejectAfter+10*time.Second, 0, s.nodes[rotating].keyRotation())
				s.inject(wgRejectAfter+35*time.Second, 0, s.nodes[rotating].keyRotation())
				s.verifyRecovery(recoveryLimit)
				s.verifyProtectedAfter(s.lastFaultEnd + recoveryLimit)
			})
		})
	}
}

// TestRotationDuringOutageMovesTrafficToUnusedKey rekeys the lane in use while the other lane's preshared key has not
// completed a handshake yet.
func TestRotationDuringOutageMovesTrafficToUnusedKey(t *testing.T) {
	forSeeds(t, 4, []topology{"nn"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		a, b, start := s.nodes[0], s.nodes[1], s.now
		next := a.disk.generation + 1
		s.inject(0, 30*time.Second, a.wireGuardBlocked())
		s.inject(0, 0, a.keyRotation())
		s.runUntil(recoveryLimit, func() string {
			if b.disk.generation == next && a.sharesKey(b, int(next%claim.Lanes)) {
				return ""
			}
			return "the new lane has no preshared key"
		})
		s.inject(0, 40*time.Second, a.gossipBlocked(b))
		s.runFor(simTick)
		// Without sessions and gossip, the peer counts as down and does not block the rotation.
		for _, n := range s.nodes {
			n.lanes[0].clear()
			n.lanes[1].clear()
			clear(n.agent.aliveByNode)
		}
		s.inject(0, 0, a.keyRotation())
		s.verifyRecovery(recoveryLimit)
		s.verifyProtectedAfter(start)
	})
}

// TestNodesAheadOfMajorityRegainPresharedKey lets two isolated nodes rotate two and three times. They stay one
// generation apart, because the majority does not follow, and blocks further rotations.
func TestNodesAheadOfMajorityRegainPresharedKey(t *testing.T) {
	forSeeds(t, 1, []topology{"nnnnn"}, func(s *simulation) {
		s.startAfterRotations(implausibleGeneration, s.nodes)
		s.verifyRecovery(recoveryLimit)
		isolate := func(n *simNode, rotations int) {
			s.inject(0, 4*time.Minute, n.uplinkOutage())
			for i := range rotations {
				s.inject(wgRejectAfter+time.Duration(i+1)*10*time.Second, 0, n.keyRotation())
			}
		}
		a, b := s.nodes[3], s.nodes[4]
		isolate(a, 2)
		isolate(b, 3)
		s.inject(0, 4*time.Minute+20*time.Second, a.gossipBlocked(b))
		s.verifyRecovery(recoveryLimit)
		s.verifyProtectedAfter(s.lastFaultEnd + recoveryLimit)
	})
}
