package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// readinessLimit is the longest time that a new node waits for its tunnels in a small cluster.
const readinessLimit = firstKeyWait + firstSessionWait + 2*time.Second

// mayRunPods reports whether the node has pods. With awaitsReadiness, the first pod starts when the agent is ready.
func (n *simNode) mayRunPods() bool {
	if a := n.agent; n.awaitsReadiness && !n.isOtherwiseNotReady && a != nil && a.engine.State().Up && len(a.laneSelector.Status().AwaitedPeers) == 0 {
		n.sim.logf("%s is ready", n.name)
		n.awaitsReadiness = false
	}
	return !n.awaitsReadiness
}

// blockReadiness keeps the node's agent from becoming ready, as policies that load slowly do.
func (n *simNode) blockReadiness() simFault {
	return simFault{"the agent of " + n.name + " cannot become ready", func() func() {
		n.isOtherwiseNotReady = true
		return func() { n.isOtherwiseNotReady = false }
	}}
}

// simJoin is an old cluster with Nodes whose agents have never run.
type simJoin struct {
	*simulation
	old, added []*simNode
}

// prepareJoin selects nodes other than hubs, and runs the rest until they have settled.
func (s *simulation) prepareJoin(count int) simJoin {
	j := simJoin{simulation: s}
	for _, i := range s.random.Perm(len(s.nodes)) {
		if n := s.nodes[i]; len(j.added) < count && s.api.nodes[i].Endpoint == "" {
			n.agentFaults++
			n.awaitsReadiness = true
			j.added = append(j.added, n)
		} else {
			j.old = append(j.old, n)
		}
	}
	s.startAfterRotations(s.randomAge(), j.old)
	s.runFor(time.Minute)
	return j
}

// run starts the new agents, and returns when all are ready.
func (j simJoin) run(limit time.Duration) {
	for _, n := range j.added {
		j.faultLog = append(j.faultLog, fmt.Sprintf("%6.1f s: %s joins", j.now.Seconds(), n.name))
		n.agentFaults--
		n.resumeIfFaultFree()
	}
	j.runUntil(limit, func() string {
		for _, n := range j.added {
			if !n.mayRunPods() {
				return n.name + " is not ready"
			}
		}
		return ""
	})
}

func (j simJoin) oldEpochs() (out []uint64) {
	for _, n := range j.old {
		out = append(out, n.disk.ownClaim.Epoch)
	}
	return out
}

func TestJoinChangesNoOtherClaim(t *testing.T) {
	for _, count := range []int{1, 3} {
		t.Run(fmt.Sprint(count, " at once"), func(t *testing.T) {
			forSeeds(t, 4, []topology{"nnnn", "nnnnn"}, func(s *simulation) {
				j := s.prepareJoin(count)
				start, before := s.now, j.oldEpochs()
				j.run(memberListWait)
				s.runFor(recoveryLimit)
				s.runUntil(0, s.describeUnconvergedPair)
				s.verifyNoLossAfter(start)
				s.verifyProtectedAfter(start)
				if got := j.oldEpochs(); !slices.Equal(got, before) {
					s.fail("got the epochs %v on the old nodes, want %v", got, before)
				}
			})
		})
	}
}

// TestJoinSurvivesEveryCrashAndMessageFault also requires that lost messages change no claim.
func TestJoinSurvivesEveryCrashAndMessageFault(t *testing.T) {
	var explore func(seed uint64, deviations []deviation)
	explore = func(seed uint64, deviations []deviation) {
		script := &simScript{remaining: deviations}
		onlyLosses := !slices.ContainsFunc(deviations, func(d deviation) bool { return d.outcome != lostMessage })
		failure := simulate(t, "nn", seed, nil, func(s *simulation) {
			j := s.prepareJoin(1)
			before := j.oldEpochs()
			s.script = script
			j.run(keyAgreementLimit)
			s.runUntil(keyAgreementLimit, s.describeUnconvergedPair)
			s.script = nil
			s.runFor(recoveryLimit)
			s.verifyRecovery(recoveryLimit)
			if got := j.oldEpochs(); onlyLosses && !slices.Equal(got, before) {
				s.fail("got the epochs %v on the old node, want %v", got, before)
			}
		})
		if failure != "" {
			t.Errorf("%v: %s", deviations, failure)
		}
		for _, d := range script.untried {
			if len(deviations) == 0 || len(deviations) == 1 && onlyLosses && d.outcome == lostMessage {
				explore(seed, append(slices.Clone(deviations), d))
			}
		}
	}
	for seed := range testscale.Seeds(t, 3) {
		explore(seed, nil)
	}
}

func TestFirstPodOfNewNodeLosesNoPacket(t *testing.T) {
	oneSite := []topology{"nn", "nnn", "nnnn"}
	everywhere := func(fault func(*simNode) simFault) func(simJoin) {
		return func(j simJoin) {
			for _, n := range j.nodes {
				j.begin(fault(n))
			}
		}
	}
	for name, test := range map[string]struct {
		layouts []topology
		prepare func(simJoin)
	}{
		"sites":       {multiSiteTopologies(), func(simJoin) {}},
		"slow links":  {oneSite, everywhere(func(n *simNode) simFault { return n.latePackets(time.Second, 2*time.Second) })},
		"slow agents": {oneSite, everywhere(func(n *simNode) simFault { return n.lateAgent(0, 4*time.Second) })},
		"slow steps":  {oneSite, everywhere(func(n *simNode) simFault { return n.slowReconciliations(4 * time.Second) })},
		"late watch":  {oneSite, func(j simJoin) { j.inject(0, 12*time.Second, j.old[0].lateWatch()) }},
		"rotation": {oneSite, func(j simJoin) {
			j.inject(5*time.Second, 0, j.old[0].keyRotation())
			j.runFor(j.randomDuration(0, 15*time.Second))
		}},
		"late policies": {multiSiteTopologies(), func(j simJoin) { j.inject(0, time.Minute, j.added[0].blockReadiness()) }},
		"signing key accepted late": {oneSite, func(j simJoin) {
			n := j.added[0]
			j.inject(0, time.Minute, n.blockReadiness())
			j.inject(0, time.Minute, n.lateAnnotations())
			for _, peer := range j.old {
				j.inject(0, time.Minute, n.gossipBlocked(peer))
			}
		}},
		"older agents": {allTopologies(), func(j simJoin) {
			for _, n := range j.old {
				n.agent.laneSelector.firstKeyWait = 0
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, len(test.layouts), test.layouts, func(s *simulation) {
				j := s.prepareJoin(1)
				test.prepare(j)
				s.queueingLimit = j.old[0].packetDelay.high // WireGuard's responder sends only after the initiator's first packet
				start := s.now
				j.run(slowLimit)
				s.runUntil(slowLimit, s.describeUnconvergedPair)
				s.runFor(recoveryLimit)
				s.verifyNoLossAfter(start)
			})
		})
	}
}

func TestFirstPodReachesOtherSitesOverSlowLinks(t *testing.T) {
	forSeeds(t, 4, []topology{"H pp s"}, func(s *simulation) {
		j := s.prepareJoin(1)
		for _, n := range s.nodes {
			s.begin(n.latePackets(300*time.Millisecond, 600*time.Millisecond))
		}
		s.queueingLimit = 3 * time.Second // a relayed packet is delayed twice
		start := s.now
		j.run(readinessLimit)
		s.runFor(recoveryLimit)
		s.verifyNoLossAfter(start)
	})
}

func TestNewNodeStartsPodsDespiteBrokenPeer(t *testing.T) {
	for name, test := range map[string]struct {
		fault func(*simNode) simFault
		limit time.Duration
	}{
		"dead":              {(*simNode).reboot, memberListWait + 2*time.Second},
		"WireGuard blocked": {(*simNode).wireGuardBlocked, readinessLimit},
	} {
		t.Run(name, func(t *testing.T) {
			forSeeds(t, 2, []topology{"nnnn"}, func(s *simulation) {
				j := s.prepareJoin(1)
				broken, start := j.old[0], s.now
				s.flows = slices.DeleteFunc(s.flows, func(f *simFlow) bool { return broken.isSenderOrReceiver(f.from, f.to) })
				s.begin(test.fault(broken))
				s.runFor(2 * simSuspicionTimeout)
				j.run(test.limit)
				s.runFor(recoveryLimit)
				s.verifyNoLossAfter(start)
			})
		})
	}
}

// TestNewNodesThatMeetFirstWaitForTheOthers requires that a majority of new nodes neither starts pods early, nor stays
// at the first key generation.
func TestNewNodesThatMeetFirstWaitForTheOthers(t *testing.T) {
	forSeeds(t, 3, []topology{"nnnnn"}, func(s *simulation) {
		j := s.prepareJoin(4)
		start, generation := s.now, j.old[0].disk.generation
		for _, n := range j.added {
			s.inject(0, 5*time.Second, n.gossipBlocked(j.old[0]))
		}
		j.run(readinessLimit)
		s.runUntil(keyAgreementLimit, s.describeUnconvergedPair)
		s.runFor(recoveryLimit)
		s.verifyNoLossAfter(start)
		if got := j.added[0].disk.generation; got != generation {
			s.fail("got generation %d, want %d", got, generation)
		}
	})
}

// TestQuietPeerStillCarriesTraffic lets a node with running pods join while no key can be negotiated.
func TestQuietPeerStillCarriesTraffic(t *testing.T) {
	forSeeds(t, 4, []topology{"nn"}, func(s *simulation) {
		j := s.prepareJoin(1)
		j.added[0].awaitsReadiness = false
		s.begin(j.old[0].lateAgent(time.Minute, time.Minute))
		start := s.now
		j.run(0)
		s.runFor(2 * firstKeyWait)
		s.verifyNoLossAfter(start + wgRekeyTimeout + 2*simPacketInterval)
	})
}

func TestRebootedNodeWaitsForNoPeer(t *testing.T) {
	forSeeds(t, 1, []topology{"nn"}, func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		n := s.nodes[1]
		boot := n.reboot().start()
		n.disk.secrets = nil
		boot()
		n.agent.reconcile()
		if quiet, awaited := n.agent.engine.State().Mesh.QuietNodes, n.agent.laneSelector.Status().AwaitedPeers; len(quiet)+len(awaited) > 0 {
			s.fail("got the quiet nodes %v and the awaited nodes %v, want none", quiet, awaited)
		}
	})
}

// A peer with a full disk derives keys that it cannot save. It must not install them later on the lane in use.
func TestFreedDiskKeepsTrafficToNewNode(t *testing.T) {
	forSeeds(t, 4, []topology{"nnn"}, func(s *simulation) {
		j := s.prepareJoin(1)
		s.inject(0, 50*time.Second, j.old[0].fullDisk())
		start := s.now
		j.run(readinessLimit)
		s.runFor(80 * time.Second)
		s.verifyNoLossAfter(start)
		s.runUntil(keyAgreementLimit, s.describeUnconvergedPair)
	})
}
