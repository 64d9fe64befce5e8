package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/preshared"
)

// runToSteadyState runs a new cluster until it has converged, and then to a random point in WireGuard's rekey period.
func (s *simulation) runToSteadyState() {
	s.verifyRecovery(recoveryLimit)
	s.runFor(s.randomDuration(0, wgRekeyAfter))
}

// verifyKeysSurvive injects a fault, and fails if any node's preshared keys have changed after the recovery.
func (s *simulation) verifyKeysSurvive(length time.Duration, f simFault, limit time.Duration) {
	var before [][]preshared.Secret
	for _, n := range s.nodes {
		before = append(before, n.disk.secrets)
	}
	s.inject(0, length, f)
	s.verifyRecovery(limit)
	for i, n := range s.nodes {
		if !slices.Equal(before[i], n.disk.secrets) {
			s.fail("%s discarded or replaced a preshared key", n.name)
		}
	}
}

func TestTrafficResumesAfterSiteOutage(t *testing.T) {
	for _, length := range []time.Duration{25 * time.Second, 50 * time.Second, 120 * time.Second, 300 * time.Second} {
		t.Run(fmt.Sprint(length.Seconds()), func(t *testing.T) {
			forSeeds(t, 3, []topology{"H p s", "s p H", "H pp"}, func(s *simulation) {
				s.runToSteadyState()
				s.verifyKeysSurvive(length, s.nodes[1].uplinkOutage(), recoveryLimit)
			})
		})
	}
}

func TestHubRebootKeepsPresharedKeys(t *testing.T) {
	forSeeds(t, 4, []topology{"H p s"}, func(s *simulation) {
		s.runToSteadyState()
		s.verifyKeysSurvive(s.randomDuration(45*time.Second, 90*time.Second), s.nodes[0].reboot(), recoveryLimit)
	})
}

// TestRestartedHubInitiatesHandshakes checks that a rebooted hub (relay node) starts new handshakes itself. It reboots
// so quickly that its peers would otherwise keep their stale sessions for another 15 seconds.
func TestRestartedHubInitiatesHandshakes(t *testing.T) {
	forSeeds(t, 2, []topology{"H p s"}, func(s *simulation) {
		s.runToSteadyState()
		s.verifyKeysSurvive(time.Second, s.nodes[0].reboot(), 7*time.Second)
	})
}

// TestPacketLossKeepsPostQuantumProtection checks that no pod packet is sent without a preshared key during or after
// packet loss. simulation.checkProtection makes the assertion for every packet.
func TestPacketLossKeepsPostQuantumProtection(t *testing.T) {
	const collisionsUntilExpiry = 110
	for name, fault := range map[string]func(*simNode) simFault{
		"all packets":       func(n *simNode) simFault { return n.packetLoss(1) },
		"WireGuard packets": (*simNode).wireGuardBlocked,
		"one direction":     func(n *simNode) simFault { return n.oneWayPartition(n.sim.nodes[0]) },
	} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 30, []topology{"H p", "nn", "H p s"}, func(s *simulation) {
				s.runToSteadyState()
				s.inject(0, 45*time.Second, fault(s.nodes[1]))
				s.verifyRecovery(recoveryLimit + expiryLimit) // handshakes can collide until the lane's session expires
			}, collisionsUntilExpiry)
		})
	}
}

// TestKeyRenegotiationIsRateLimitedWhileWireGuardIsBlocked checks that preshared keys are replaced only rarely if a
// firewall blocks WireGuard but not gossip. In that case every replacement key also fails to complete a handshake.
func TestKeyRenegotiationIsRateLimitedWhileWireGuardIsBlocked(t *testing.T) {
	forSeeds(t, 1, []topology{"nn"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		s.inject(0, 2*time.Minute, s.nodes[0].wireGuardBlocked())
		numbers := map[uint64]bool{}
		for range 120 {
			s.runFor(time.Second)
			numbers[s.nodes[0].disk.secrets[0].Sequence] = true
		}
		if len(numbers) > 8 {
			s.fail("got %d preshared keys for one lane in two minutes, want about one per %s", len(numbers), keyFailureTimeout)
		}
		s.verifyRecovery(recoveryLimit)
	})
}

// TestOutageDuringRotationKeepsPresharedKeyProtection interrupts gossip in the middle of a key rotation, when the idle
// device has new WireGuard keys but no preshared key yet. Traffic must not move to that device.
func TestOutageDuringRotationKeepsPresharedKeyProtection(t *testing.T) {
	forSeeds(t, 4, []topology{"nn", "H p"}, func(s *simulation) {
		s.runToSteadyState()
		a, b := s.nodes[0], s.nodes[1]
		generation := a.disk.generation
		s.inject(0, 0, a.keyRotation())
		for s.now < s.lastFaultEnd+time.Minute && (a.disk.generation == generation || b.disk.generation == generation) {
			s.runFor(time.Millisecond)
		}
		s.inject(0, 45*time.Second, b.wireGuardBlocked())
		s.inject(0, 20*time.Second, b.reboot())
		s.verifyRecovery(recoveryLimit)
	})
}

// TestDroppedHandshakeResponsesDoNotDiscardPresharedKeys checks that an attacker cannot make nodes discard their
// preshared keys by imitating a peer that has lost its keys. The attacker lets through only handshake initiations and
// sessions without a preshared key, and drops all other messages.
func TestDroppedHandshakeResponsesDoNotDiscardPresharedKeys(t *testing.T) {
	forSeeds(t, 2, []topology{"H p", "s H"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		protected := func(m *wgMessage) bool { return m.kind != wgInitiation && !m.session.preshared.IsZero() }
		fault := s.dropPackets("only initiations and unprotected sessions pass", linkFault{matches: s.nodes[1].isSenderOrReceiver, loss: 1, messageFilter: protected})
		s.verifyKeysSurvive(2*time.Minute, fault, recoveryLimit)
	})
}

func TestFirstInstallationConvergesAcrossSites(t *testing.T) {
	forSeeds(t, 8, []topology{"s H", "H p s", "s p H", "H p"}, func(s *simulation) {
		s.inject(0, 12*time.Second, s.slowReadiness())
		s.runFor(12 * time.Second)
		for _, n := range s.nodes {
			for _, peer := range n.lanes[0].peers {
				if second := n.lanes[1].peer(s.nodes[peer.Key[0]].disk.keys[1]); !peer.PresharedKey.IsZero() && !second.PresharedKey.IsZero() {
					s.fail("%s installed keys on both lanes to n%d, which cannot receive its responses", n.name, peer.Key[0])
				}
			}
		}
		s.verifyRecovery(recoveryLimit)
	})
}

func TestLostPresharedKeysAreRenegotiated(t *testing.T) {
	forSeeds(t, 9, []topology{"H p s", "nn", "s H"}, func(s *simulation) {
		s.runToSteadyState()
		s.inject(0, time.Second, s.nodes[s.random.IntN(len(s.nodes))].presharedKeyLoss())
		s.verifyRecovery(recoveryLimit)
	})
}

// TestRebuiltNodeReconnectsIfItsPeerCannotInstallTheFirstKey checks a negotiation after which only the responder has the
// preshared key. The requester keeps sending on that lane, with the session from before the key.
func TestRebuiltNodeReconnectsIfItsPeerCannotInstallTheFirstKey(t *testing.T) {
	for name, interrupt := range map[string]func(s *simulation, requester, responder *simNode){
		"full disk": func(s *simulation, requester, _ *simNode) {
			s.inject(0, s.randomDuration(5*time.Second, 30*time.Second), requester.fullDisk())
		},
		"agent restart": func(s *simulation, requester, responder *simNode) {
			for s.runFor(time.Second); len(responder.disk.secrets) == 0 && s.now < s.lastFaultEnd+time.Minute; {
				s.runFor(10 * time.Millisecond)
			}
			s.inject(0, 2*time.Second, requester.agentRestart())
		},
	} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 50, []topology{"nn", "nn", "nnn", "H p"}, func(s *simulation) {
				s.runToSteadyState()
				requester, rebuilt, lane := s.nodes[0], s.nodes[1], s.random.IntN(claim.Lanes)
				s.inject(0, time.Second, rebuilt.diskLoss())
				// A responder's handshake completes only when data arrives. Until then, it lets that lane's key change.
				isData := func(m *wgMessage) bool { return m.kind == wgTransport && m.to == rebuilt.disk.keys[lane] }
				s.inject(0, 4*time.Second, s.dropPackets("a lane loses its first data", linkFault{matches: rebuilt.isSenderOrReceiver, loss: 1, messageFilter: isData}))
				// The requests for the two lanes then sometimes arrive apart, so that only one of them is answered.
				s.inject(0, 2*time.Second, rebuilt.packetLoss(0.2))
				interrupt(s, requester, rebuilt)
				s.verifyRecovery(recoveryLimit)
			}, 70, 72, 881) // these seeds lose the first response
		})
	}
}

// TestRestartedAgentAvoidsDeviceWithStaleSession checks that a restarted agent does not move its routes to a WireGuard
// device that has a recent handshake but no working session. The peer has lost that session, and does not initiate a
// new one because its agent is stopped.
func TestRestartedAgentAvoidsDeviceWithStaleSession(t *testing.T) {
	forSeeds(t, 4, []topology{"nn"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		a, b := s.nodes[0], s.nodes[1]
		s.inject(0, 15*time.Second, a.agentRestart())
		s.inject(0, time.Second, b.wireGuardCrash())
		s.inject(2*time.Second, 13*time.Second, b.agentRestart())
		s.runFor(time.Millisecond)
		// put the routes on the other WireGuard device, as after an interrupted key rotation
		for _, n := range s.nodes {
			n.kernel.Routes[0].Lane = 1 - n.kernel.Routes[0].Lane
		}
		s.verifyRecovery(0)
	})
}

// TestRebootedNodeRestoresSessionsOnBothDevices checks that both WireGuard devices get a session after a reboot, even
// on the node that does not normally initiate handshakes on the idle device.
func TestRebootedNodeRestoresSessionsOnBothDevices(t *testing.T) {
	forSeeds(t, 2, []topology{"nn"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		s.inject(0, time.Second, s.nodes[1].reboot())
		s.runFor(10 * time.Second)
		for lane, device := range s.nodes[1].lanes {
			if device.peers[0].current == nil {
				s.fail("lane %d has no session", lane)
			}
		}
	})
}

func TestKeyRotationLosesNoPacketsInSimulation(t *testing.T) {
	forSeeds(t, 4, []topology{"nnn", "H p s", "H p p", "s H"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		for range 2 {
			s.inject(0, 0, s.nodes[s.random.IntN(len(s.nodes))].keyRotation())
			s.verifyRecovery(0)
		}
	})
}
