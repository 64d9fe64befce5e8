package engine

import (
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// A run passes a sequence of decision points. Each negotiation message can be late or lost, and an agent can crash
// after each message, disk write and change to the kernel. The simulation is deterministic, so a list of deviations
// identifies a run. A run also reveals the points that follow its last deviation, from which the next cases are built.

type simOutcome string

const (
	lateMessage simOutcome = "late"
	lostMessage simOutcome = "lost"
	// After longCrash, the agent stays down while the other nodes continue.
	longCrash simOutcome = "crash"
	// After shortCrash, the agent starts from its cache, while responses to the previous agent may still arrive.
	shortCrash simOutcome = "restart"
)

// lateMessageDelay lets a retry and the peer's own request overtake a message.
const lateMessageDelay = 8 * time.Second

func (o simOutcome) isCrash() bool { return o == longCrash || o == shortCrash }

type deviation struct {
	point   int
	outcome simOutcome
	nodes   []string // the node that crashes, or the message's sender and receiver
}

func (d deviation) String() string { return fmt.Sprintf("{%d %s}", d.point, d.outcome) }

// simScript makes a run deviate at given points.
type simScript struct {
	remaining []deviation
	points    int
	untried   []deviation // the alternatives that follow the last deviation
}

// decide passes a decision point. It returns one of the outcomes, or "" if the run continues normally.
func (s *simScript) decide(nodes []string, outcomes ...simOutcome) simOutcome {
	if s == nil {
		return ""
	}
	s.points++
	if len(s.remaining) == 0 {
		for _, o := range outcomes {
			s.untried = append(s.untried, deviation{s.points, o, nodes})
		}
		return ""
	}
	next := s.remaining[0]
	if next.point != s.points {
		return ""
	}
	s.remaining = s.remaining[1:]
	return next.outcome
}

// crashPoint aborts the reconciliation in progress if the script says so. The agent has just caused the given effect.
func (n *simNode) crashPoint(effect any) {
	if n.agent == nil || !n.agent.reconciling {
		return
	}
	if outcome := n.sim.script.decide([]string{n.name}, longCrash, shortCrash); outcome != "" {
		n.sim.faultLog = append(n.sim.faultLog, fmt.Sprintf("%s crashes after: %v", n.name, effect))
		panic(outcome)
	}
}

// finishReconciliation must be deferred, because it recovers from the panic of crashPoint.
func (a *simAgent) finishReconciliation() {
	a.reconciling = false
	cause := recover()
	if cause == nil {
		return
	}
	a.publishToAPI() // another goroutine publishes a claim as soon as it is saved
	a.stopAgent()
	switch cause {
	case longCrash:
		a.sim.inject(0, 20*time.Second, a.agentRestart())
	case shortCrash:
		a.sim.inject(0, time.Second, a.agentRestart())
		a.sim.after(time.Second+1, func() { a.simNode.agent.reconcile() })
	default:
		panic(cause)
	}
}

// runUntil fails the simulation unless pending returns "" within limit.
func (s *simulation) runUntil(limit time.Duration, pending func() string) {
	for end := s.now + limit; pending() != ""; s.runFor(simTick) {
		if s.now >= end {
			s.fail("after %s: %s", limit, pending())
			return
		}
	}
}

// rotate requests each rotation as soon as the node has started the previous one, and runs until all have finished.
func (s *simulation) rotate(n *simNode, rotations int, limit time.Duration) {
	target := n.disk.generation + uint32(rotations)
	s.runUntil(limit, func() string {
		if n.disk.generation >= target {
			return s.describeUnconvergedPair()
		}
		if n.agent != nil && n.agent.laneSelector.Status().RequestedGeneration <= n.disk.generation {
			n.keyRotation().start()
		}
		return fmt.Sprintf("%s has generation %d, want %d", n.name, n.disk.generation, target)
	})
}

var tracedCase = flag.String("trace-case", "", "run only the enumerated case with these `deviations`, and print its trace")

// enumeration runs every case that has at most one crash, at most two late or lost messages, and at most maxDeviations
// of both together.
type enumeration struct {
	layout        topology
	rotations     int
	maxDeviations int
	// onePair combines three deviations only if they affect the same two nodes. Each pair negotiates separately, and the
	// other combinations would take most of the time.
	onePair bool
}

// run runs one case, and returns the cases that extend it by one deviation.
func (e enumeration) run(t *testing.T, deviations []deviation, trace io.Writer) (extensions [][]deviation) {
	script := &simScript{remaining: deviations}
	failure := simulate(t, e.layout, testscale.Seed(t, 0), trace, func(s *simulation) {
		s.runUntil(keyAgreementLimit, s.describeUnconvergedPair)
		s.runFor(simGossipInterval)
		start := s.now
		s.script = script
		s.rotate(s.nodes[0], e.rotations, keyAgreementLimit)
		for s.now < s.lastFaultEnd+2*simPacketInterval {
			s.runFor(simPacketInterval)
		}
		s.runUntil(keyAgreementLimit, s.describeUnconvergedPair)
		s.script = nil
		s.runFor(2 * simPacketInterval)
		s.verifyNoLossAfter(start)
		s.verifyProtectedAfter(start)
		if len(script.remaining) > 0 {
			s.fail("the run did not reach the points %v", script.remaining)
		}
	})
	if failure != "" {
		t.Errorf("%s\nfor a trace: go test ./overlay/engine -run '%s' -trace-case '%v'", failure, t.Name(), deviations)
		return nil
	}
	for _, d := range script.untried {
		if extended := append(slices.Clone(deviations), d); e.includes(extended) {
			extensions = append(extensions, extended)
		}
	}
	return extensions
}

func (e enumeration) includes(deviations []deviation) bool {
	crashes, affected := 0, map[string]bool{}
	for _, d := range deviations {
		if d.outcome.isCrash() {
			crashes++
		}
		for _, node := range d.nodes {
			affected[node] = true
		}
	}
	if e.onePair && len(deviations) > 2 && len(affected) > 2 {
		return false
	}
	return len(deviations) <= e.maxDeviations && crashes <= 1 && len(deviations)-crashes <= 2
}

// explore runs a case and all its extensions, and returns their number.
func (e enumeration) explore(t *testing.T, deviations []deviation) int64 {
	cases := int64(1)
	for _, extended := range e.run(t, deviations, nil) {
		cases += e.explore(t, extended)
	}
	return cases
}

func (e enumeration) test(t *testing.T) {
	if *tracedCase != "" {
		var deviations []deviation
		fields := strings.FieldsFunc(*tracedCase, func(r rune) bool { return strings.ContainsRune("[]{} ", r) })
		for pair := range slices.Chunk(fields, 2) {
			var d deviation
			if _, err := fmt.Sscan(strings.Join(pair, " "), &d.point, &d.outcome); err != nil {
				t.Fatalf("-trace-case: %v", err)
			}
			deviations = append(deviations, d)
		}
		e.run(t, deviations, t.Output())
		return
	}
	var cases atomic.Int64
	t.Cleanup(func() { t.Logf("ran %d cases", 1+cases.Load()) })
	for _, first := range e.run(t, nil, nil) {
		t.Run(fmt.Sprint(first[0].point, first[0].outcome), func(t *testing.T) {
			t.Parallel()
			cases.Add(e.explore(t, first))
		})
	}
}

var deviationLimit = flag.Int("deviations", 0, "enumerate the cases with up to this `number` of deviations; at most 3")

// TestRotationSurvivesEveryCrashAndMessageFault requires that rotations finish, and that every pod packet arrives with
// a preshared key.
func TestRotationSurvivesEveryCrashAndMessageFault(t *testing.T) {
	for _, e := range []enumeration{
		{layout: "nn", rotations: 1, maxDeviations: 1},
		{layout: "nn", rotations: 2, maxDeviations: 1},
		{layout: "nnn", rotations: 1},
		{layout: "nnn", rotations: 2},
	} {
		if *deviationLimit > 0 {
			e.maxDeviations = *deviationLimit
		} else if testscale.Full() {
			e.maxDeviations, e.onePair = 3, true
		}
		t.Run(fmt.Sprintf("%d nodes, %d rotations", len(e.layout), e.rotations), e.test)
	}
}
