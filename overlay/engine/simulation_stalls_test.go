package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
)

// failoverLimit is how long after a lane has stalled packets may still be lost.
const failoverLimit = 15 * time.Second

type stallKind string

const (
	// stalledKernel drops transport messages, and fails the simulation if the agent removes the peer.
	stalledKernel stallKind = "stalled kernel"
	droppedData   stallKind = "dropped data"
	closedPort    stallKind = "closed port" // drops handshakes too
)

// simStall keeps a node from receiving on one lane from one other node, on a direct or relayed path.
type simStall struct {
	kind stallKind
	from *simNode
	lane int
}

func (n *simNode) stalledLane(stall simStall) simFault {
	return simFault{fmt.Sprintf("%s on lane %d from %s to %s", stall.kind, stall.lane, stall.from.name, n.name), func() func() {
		n.stalls = append(n.stalls, &stall)
		return func() { n.stalls = without(n.stalls, &stall) }
	}}
}

func (d *wgDevice) stallOf(peer claim.Key) stallKind {
	for _, s := range d.node.stalls {
		if s.lane == d.lane && s.from.index == int(peer[0]) {
			return s.kind
		}
	}
	return ""
}

func (d *wgDevice) isStalledFor(m *wgMessage) bool {
	kind := d.stallOf(m.from)
	return kind == closedPort || kind != "" && m.kind == wgTransport
}

func (d *wgDevice) checkRemoval(peer claim.Key) {
	if d.stallOf(peer) == stalledKernel {
		d.node.sim.fail("hang: %s removed its stalled peer n%d on lane %d", d.node.name, peer[0], d.lane)
	}
}

func (s *simulation) nodeNamed(name string) *simNode {
	return s.nodes[slices.IndexFunc(s.nodes, func(n *simNode) bool { return n.name == name })]
}

// outputOnLane sends a packet between mesh IPs on the given lane, whichever lane the routes use.
func (n *simNode) outputOnLane(to *simNode, lane int, receive func(*simNode, simPacket)) {
	n.lanes[lane].transmit(simPacket{
		src: netip.AddrPortFrom(overlay.MeshAddress(n.podCIDR), 0), dst: netip.AddrPortFrom(overlay.MeshAddress(to.podCIDR), 0), receive: receive,
	})
}

func (a *simAgent) SendOnLane(to string, lane int, message []byte) {
	a.outputOnLane(a.sim.nodeNamed(to), lane, func(n *simNode, _ simPacket) {
		if n.agent != nil && !n.lacksLaneChecks && !a.lacksLaneChecks && n.agent.laneSelector.inbox.enqueue(message, a.sim.syncClock()) {
			n.agent.reconcileTimer.setEarlier(messageBatchDelay)
		}
	})
}

func (a *simAgent) sendLaneProbe(probe path.Probe, respondAlongRoute func(*simNode, simPacket)) {
	lane, _ := probe.Lane()
	a.outputOnLane(a.sim.nodeNamed(probe.Node), lane, func(n *simNode, request simPacket) {
		if n.lacksLaneChecks && !probe.Unprotected {
			respondAlongRoute(n, request)
		}
		if n.lacksLaneChecks || n.agent == nil {
			return
		}
		n.agent.prober.timer.setEarlier(0)
		for _, back := range n.agent.prober.table.RecordLaneProbe(a.sim.start.Add(a.sim.now), a.name, probe.Number) {
			n.outputOnLane(a.simNode, back, func(*simNode, simPacket) {
				a.prober.table.RecordLaneResponse(a.sim.start.Add(a.sim.now), probe.Node, probe.Number, back)
			})
		}
	})
}

func (s *simulation) randomPair() (a, b *simNode) {
	f := s.flows[s.random.IntN(len(s.flows))]
	return f.from, f.to
}

func (n *simNode) laneTo(peer *simNode) int {
	return n.agent.laneSelector.Status().Peers[peer.name].Lane
}

// verifyFailover runs until just before the last fault ends. It requires that no packet is lost after failoverLimit,
// and that exactly the given nodes warn. It then requires a recovery without loss, after which no node warns.
func (s *simulation) verifyFailover(reporters ...*simNode) {
	start := s.now
	s.runFor(s.lastFaultEnd - s.now - time.Second)
	for _, n := range s.nodes {
		got := n.agent.laneSelector.Problems()
		if want := slices.Contains(reporters, n); (len(got) == 1 && got[0].Severity == agentapi.SeverityWarning) != want {
			s.fail("%s reports %v, want one warning: %t", n.name, got, want)
		}
	}
	s.runFor(45 * time.Second)
	s.verifyRecovery(recoveryLimit)
	s.verifyNoLossAfter(start + failoverLimit)
	for _, n := range s.nodes {
		if got := n.agent.laneSelector.Problems(); len(got) > 0 {
			s.fail("%s reports %v after the stall, want nothing", n.name, got)
		}
	}
}

func (s *simulation) verifyNoLossAfter(limit time.Duration) {
	for _, f := range s.flows {
		if f.lastLoss > limit {
			s.fail("%s lost a packet to %s at %.1f s, want none after %.1f s", f.from.name, f.to.name, f.lastLoss.Seconds(), limit.Seconds())
		}
	}
}

func stallTopologies() []topology { return []topology{"nn", "H p", "H s s", "nnn", "s p H", "H p p"} }

// TestTrafficLeavesStalledLane stalls the lane in use. In every case, the simulation also checks that no pod packet
// loses the protection of a preshared key, and that no agent removes a peer that would hang its kernel.
func TestTrafficLeavesStalledLane(t *testing.T) {
	const rotationBeforeVerdict = 19
	const length = 4 * time.Minute // longer than a session, and than the wait before a key is discarded
	for name, meanwhile := range map[string]func(s *simulation, to *simNode, stall simStall){
		"one direction": func(*simulation, *simNode, simStall) {},
		"both directions": func(s *simulation, to *simNode, stall simStall) {
			s.inject(0, length, stall.from.stalledLane(simStall{stall.kind, to, stall.lane}))
		},
		"agents restart": func(s *simulation, to *simNode, stall simStall) {
			s.inject(s.randomDuration(20*time.Second, time.Minute), 2*time.Second, to.agentRestart())
			s.inject(s.randomDuration(20*time.Second, time.Minute), 2*time.Second, stall.from.agentRestart())
		},
		"rotation is due": func(s *simulation, to *simNode, _ simStall) {
			s.inject(s.randomDuration(0, 20*time.Second), 0, to.keyRotation())
			s.inject(time.Minute, 0, s.nodes[0].keyRotation())
		},
	} {
		for _, kind := range []stallKind{stalledKernel, closedPort} {
			t.Run(name+"/"+string(kind), func(t *testing.T) {
				forSeeds(t, 3, stallTopologies(), func(s *simulation) {
					s.runToSteadyState()
					from, to := s.randomPair()
					stall := simStall{kind, from, from.laneTo(to)}
					s.inject(0, length, to.stalledLane(stall))
					meanwhile(s, to, stall)
					s.verifyFailover(from, to)
				}, rotationBeforeVerdict)
			})
		}
	}
}

// TestTrafficLeavesStalledLaneDuringRotation stalls the only lane that has a preshared key, just after the other lane
// was rekeyed. The following rotation, which would rekey the stalled lane, must wait.
func TestTrafficLeavesStalledLaneDuringRotation(t *testing.T) {
	forSeeds(t, 3, stallTopologies(), func(s *simulation) {
		s.runToSteadyState()
		from, to := s.randomPair()
		generation := from.disk.generation
		s.inject(0, 0, from.keyRotation())
		for s.now < s.lastFaultEnd+time.Minute && from.disk.generation == generation {
			s.runFor(10 * time.Millisecond)
		}
		start := s.now
		s.inject(0, time.Minute, to.stalledLane(simStall{stalledKernel, from, from.laneTo(to)}))
		s.inject(30*time.Second, 0, from.keyRotation())
		s.verifyRecovery(recoveryLimit)
		s.verifyNoLossAfter(start + failoverLimit)
	})
}

// TestTrafficLeavesClosedPortDuringRotation stalls one node's lane for all its peers. The two nodes that fail over
// first cannot follow the third node's rotation, so that node needs a preshared key across generations.
func TestTrafficLeavesClosedPortDuringRotation(t *testing.T) {
	const closesAfter = 4 * time.Second
	forSeeds(t, 6, []topology{"nnn"}, func(s *simulation) {
		s.runToSteadyState()
		to, start := s.nodes[1], s.now
		for _, from := range without(s.nodes, to) {
			s.inject(closesAfter, time.Minute, to.stalledLane(simStall{closedPort, from, from.laneTo(to)}))
		}
		s.inject(s.randomDuration(0, 2*closesAfter), 0, s.nodes[0].keyRotation())
		s.verifyRecovery(recoveryLimit)
		s.verifyNoLossAfter(start + closesAfter + failoverLimit)
	})
}

// TestNodesFollowRotationDuringLaneCheck closes a port just after a node has rotated, and then slows that node's agent.
// If the other nodes did not follow, their traffic to that node would wait for a slow lane check.
func TestNodesFollowRotationDuringLaneCheck(t *testing.T) {
	const checkBeforeFollowing = 18
	failure := simulate(t, "nnn", checkBeforeFollowing, nil, func(s *simulation) {
		s.runToSteadyState()
		first, to := s.nodes[1], s.nodes[2]
		s.inject(time.Second/2, 0, first.keyRotation())
		s.runFor(4 * time.Second)
		start := s.now
		for _, from := range without(s.nodes, to) {
			s.inject(0, 40*time.Second, to.stalledLane(simStall{closedPort, from, from.laneTo(to)}))
		}
		s.inject(4*time.Second, 30*time.Second, first.lateAgent(time.Second, 4*time.Second))
		s.verifyRecovery(recoveryLimit)
		s.verifyNoLossAfter(start + failoverLimit)
	})
	if failure != "" {
		t.Error(failure)
	}
}

// expiryLimit is how long a pair may lose packets when the session of its lane expires.
const expiryLimit = 3 * time.Second

func TestTrafficLeavesLaneWhenItsSessionExpires(t *testing.T) {
	const needsExpiryTimer = 4
	forSeeds(t, 4, []topology{"nn", "H p"}, func(s *simulation) {
		s.runToSteadyState()
		n, start := s.nodes[0], s.now
		key := n.disk.keys[n.laneTo(s.nodes[1])]
		isHandshake := func(m *wgMessage) bool { return m.kind != wgTransport && (m.from == key || m.to == key) }
		fault := linkFault{matches: n.isSenderOrReceiver, loss: 1, messageFilter: isHandshake}
		s.inject(0, 4*time.Minute, s.dropPackets("one lane loses its handshakes", fault))
		lastLoss := start
		for lastLoss == start && s.now < start+4*time.Minute {
			s.runFor(time.Second)
			for _, f := range s.flows {
				lastLoss = max(lastLoss, f.lastLoss)
			}
		}
		s.verifyRecovery(recoveryLimit)
		s.verifyNoLossAfter(lastLoss + expiryLimit)
	}, needsExpiryTimer)
}

func TestTrafficLeavesStalledLaneToOldAgent(t *testing.T) {
	forSeeds(t, 3, stallTopologies(), func(s *simulation) {
		from, to := s.randomPair()
		to.lacksLaneChecks = true
		s.runToSteadyState()
		s.inject(0, 2*time.Minute, to.stalledLane(simStall{droppedData, from, from.laneTo(to)}))
		s.verifyFailover(from)
	})
}

func TestTrafficLeavesLanesStalledInOppositeDirections(t *testing.T) {
	forSeeds(t, 2, singleSiteTopologies(), func(s *simulation) {
		s.runToSteadyState()
		a, b := s.randomPair()
		start := s.now
		s.inject(0, time.Minute, a.stalledLane(simStall{stalledKernel, b, 0}))
		s.inject(0, time.Minute, b.stalledLane(simStall{stalledKernel, a, 1}))
		s.verifyRecovery(recoveryLimit)
		s.verifyNoLossAfter(start + failoverLimit)
	})
}

func TestOutageIsNotReportedAsStalledLane(t *testing.T) {
	forSeeds(t, 3, stallTopologies(), func(s *simulation) {
		s.runToSteadyState()
		a, b := s.randomPair()
		s.inject(0, time.Minute, []simFault{b.agentRestart(), b.wireGuardBlocked(), b.reboot()}[s.random.IntN(3)])
		for range 60 {
			if s.runFor(time.Second); len(a.agent.laneSelector.Problems()) > 0 {
				s.fail("got %v, want no stalled lane", a.agent.laneSelector.Problems())
			}
		}
	})
}

// TestMeshRecoversFromRandomFaultsAndStalledLane adds a stall to the scenario of TestMeshRecoversFromRandomFaults.
func TestMeshRecoversFromRandomFaultsAndStalledLane(t *testing.T) {
	forSeeds(t, 5, allTopologies(), func(s *simulation) {
		from, to := s.randomPair()
		stall := simStall{[]stallKind{droppedData, closedPort}[s.random.IntN(2)], from, s.random.IntN(claim.Lanes)}
		s.inject(s.randomDuration(0, time.Minute), s.randomDuration(time.Second, 2*time.Minute), to.stalledLane(stall))
		runRandomFaultScenario(s)
	})
}
