package engine

import (
	"fmt"
	"testing"
	"time"
)

// simDelay is a queue that holds each item for a time between low and high, and keeps the items in order. The zero
// value delays nothing.
type simDelay struct {
	low, high   time.Duration
	lastRelease time.Duration
}

func (d *simDelay) pass(clock *simClock, release func()) {
	if d.high == 0 {
		release()
		return
	}
	d.lastRelease = max(d.lastRelease, clock.now+clock.randomDuration(d.low, d.high))
	clock.after(d.lastRelease-clock.now, release)
}

func (d *simDelay) fault(name string, low, high time.Duration) simFault {
	return simFault{fmt.Sprintf("%s by %s to %s", name, low, high), func() func() {
		d.low, d.high = low, high
		return func() { *d = simDelay{} }
	}}
}

// latePackets delays every underlay packet to the node. WireGuard itself completes no handshake if the round trip
// exceeds wgRekeyTimeout.
func (n *simNode) latePackets(low, high time.Duration) simFault {
	return n.packetDelay.fault("packets to "+n.name+" are delayed", low, high)
}

// lateAgent delays the probes, gossip and negotiation messages that the node's agent receives. WireGuard and the pods
// keep their speed.
func (n *simNode) lateAgent(low, high time.Duration) simFault {
	return n.agentDelay.fault("messages to the agent of "+n.name+" are delayed", low, high)
}

// slowReconciliations makes the node's agent reconcile at most once per period.
func (n *simNode) slowReconciliations(period time.Duration) simFault {
	return simFault{fmt.Sprintf("%s reconciles only every %s", n.name, period), func() func() {
		n.reconcilePeriod = period
		return func() { n.reconcilePeriod = 0 }
	}}
}

// begin starts a fault that never ends.
func (s *simulation) begin(f simFault) {
	s.faultLog = append(s.faultLog, fmt.Sprintf("%6.1f s onward: %s", s.now.Seconds(), f.name))
	f.start()
}

func TestBriefSlownessLosesNoPackets(t *testing.T) {
	forSeeds(t, 2, singleSiteTopologies(), func(s *simulation) {
		s.verifyRecovery(recoveryLimit)
		start, n := s.now, s.nodes[1]
		s.begin(n.latePackets(0, 200*time.Millisecond))
		s.inject(0, 10*time.Second, n.lateAgent(0, 2*time.Second))
		s.inject(0, 10*time.Second, n.slowReconciliations(4*time.Second))
		s.verifyRecovery(0)
		s.verifyNoLossAfter(start)
	})
}
