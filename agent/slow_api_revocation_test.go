package agent

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// maxRevocationDelay is how long the manual lets a flow outlast a label change that the node's watch has delivered.
const maxRevocationDelay = 5 * time.Second

func (s *apiSimulation) committedFlows() []string {
	synctest.Wait()
	s.verdictsMu.Lock()
	defer s.verdictsMu.Unlock()
	return s.committed
}

func (s *apiSimulation) requireFlows(want ...string) {
	s.Helper()
	if got := s.committedFlows(); !slices.Equal(got, want) {
		s.Fatalf("got the flows %v, want %v", got, want)
	}
}

func (s *apiSimulation) putNamespace(stage int) {
	s.change(watch.Modified, "namespaces", fmt.Sprintf(`{metadata: {name: shop, labels: {stage: "%d"}}}`, stage))
}

// allowStage writes a NetworkPolicy under which the pods of one role admit the namespaces of one stage.
func (s *apiSimulation) allowStage(name string, stage, to int) {
	s.change(watch.Modified, "networkpolicies", fmt.Sprintf(`{metadata: {namespace: shop, name: %q},
		spec: {podSelector: {matchLabels: {role: "%d"}}, ingress: [{from: [{namespaceSelector: {matchLabels: {stage: "%d"}}}]}]}}`, name, to, stage))
}

// A replica becomes the primary. It must lose its reader, keep its monitor, and not yet admit the writer.
func TestWaitingLabelChangeRevokesButDoesNotGrant(t *testing.T) {
	const reader, monitor, writer, replica, primary, closed = 0, 1, 2, 3, 4, 5
	for _, release := range simulatedReleases() {
		for name, fault := range map[string]outcome{"429": {status: http.StatusTooManyRequests}, "late": {queued: 40 * time.Second}, "lost": {lost: true}} {
			simulateAPI(t, release+" "+name, func(s *apiSimulation) {
				s.release = release
				s.putClient(1, monitor)
				s.putClient(2, writer)
				s.putServer(0, replica)
				s.putServer(1, closed)
				for i, p := range [][2]int{{reader, replica}, {monitor, replica}, {monitor, primary}, {writer, primary}, {closed, closed}} {
					s.allow(fmt.Sprint("p", i), p[0], p[1])
				}
				s.startAgent(time.Second)
				s.answer(only(fault, smallQuery, fullList))
				s.putServer(0, primary)
				for range 6 {
					time.Sleep(maxRevocationDelay)
					s.requireFlows("client1>server0")
					s.putServer(0, primary) // an update of the status
				}
				s.answer(always(outcome{}))
				s.awaitCurrent(5 * time.Minute)
			})
		}
	}
}

func TestRandomLabelChangesRevokeAccessInTime(t *testing.T) {
	const step = 250 * time.Millisecond
	for seed := range testscale.Seeds(t, 10) {
		simulateAPI(t, fmt.Sprint("seed ", seed), func(s *apiSimulation) {
			r, outcomes := rand.New(rand.NewPCG(seed, 1)), randomOutcomes(rand.New(rand.NewPCG(seed, 2)))
			role := func() int { return r.IntN(4) }
			s.release = simulatedReleases()[seed%2]
			for i := range 4 {
				s.allow(fmt.Sprint("p", i), role(), role())
				s.allowStage(fmt.Sprint("stage", i), i, role())
			}
			s.deny("d", role(), role())
			s.startAgent(time.Second)
			s.answer(func(k requestKind) outcome { return only(outcomes(k), smallQuery, fullList)(k) })
			lastAllowed := map[string]time.Time{}
			check := func() {
				for _, flow := range s.apiStates[len(s.apiStates)-1] {
					lastAllowed[flow] = time.Now()
				}
				for _, flow := range s.committedFlows() {
					if since := time.Since(lastAllowed[flow]); since > maxRevocationDelay {
						s.Fatalf("%s is allowed %v after its revocation, want at most %v", flow, since, maxRevocationDelay)
					}
				}
			}
			for sequence := range 4 {
				check()
				for _, pod := range r.Perm(simulatedClients + 2) {
					if sequence%2 == 0 { // the labels of pods and of namespaces may overtake each other
						s.relabel(pod, role())
					} else {
						s.putNamespace(role())
					}
					for range 1 + r.IntN(28) {
						time.Sleep(step)
						check()
					}
				}
				s.awaitCurrent(20 * time.Minute)
			}
		})
	}
}

func TestRestrictionEndsWithTheWaitDespiteUnscheduledPod(t *testing.T) {
	simulateAPI(t, "10s", func(s *apiSimulation) {
		s.putServer(1, 3)
		s.putClient(0, 1)
		s.allow("first", 1, 0)
		s.allow("second", 2, 3)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 10 * time.Second}, smallQuery))
		s.change(watch.Modified, "pods", `{metadata: {namespace: shop, name: unscheduled, labels: {role: "1"}}}`)
		s.putClient(0, 2)
		s.awaitCurrent(11 * time.Second)
		s.putClient(0, 1)
		time.Sleep(maxRevocationDelay - time.Second)
		s.requireFlows("client0>server1")
		time.Sleep(time.Second)
		s.requireFlows()
	})
}

// The node knows only an outdated version of the server's next policy, which still admits the client's new role.
func TestClientDoesNotGainOutdatedAccessToRelabeledServer(t *testing.T) {
	simulateAPI(t, "8s", func(s *apiSimulation) {
		s.allow("before", 9, 0)
		s.allow("next", 1, 3)
		s.watchLag = map[string]time.Duration{"networkpolicies": 8 * time.Second}
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 3 * time.Second}, smallQuery))
		s.putServer(1, 3)
		time.Sleep(time.Second)
		s.allow("next", 2, 3)
		s.putClient(0, 1)
		s.awaitCurrent(time.Minute)
	})
}

// requireFlowFor fails the test unless the rules allow a flow throughout a period.
func (s *apiSimulation) requireFlowFor(flow string, period time.Duration) {
	s.Helper()
	for start := time.Now(); time.Since(start) < period; time.Sleep(100 * time.Millisecond) {
		if !slices.Contains(s.committedFlows(), flow) {
			s.Fatalf("%s is cut after %v, with the problems %q", flow, time.Since(start), agentapi.ProblemTexts(s.policy.input.Problems()))
		}
	}
}

// New pods keep arriving, so one of them always waits, although only briefly.
func TestRestrictionEndsAfterStallDespiteNewPods(t *testing.T) {
	for _, stall := range []time.Duration{0, 6 * time.Second} {
		simulateAPI(t, fmt.Sprint("stall of ", stall), func(s *apiSimulation) {
			s.allow("before", 0, 0)
			s.allow("monitor", 9, 3)
			s.watchLag = map[string]time.Duration{"networkpolicies": 300 * time.Millisecond}
			s.startAgent(time.Second)
			created := 0
			createPodsFor := func(period time.Duration) {
				for start := time.Now(); time.Since(start) < period; created++ {
					time.Sleep(250 * time.Millisecond)
					s.change(watch.Modified, "pods", fmt.Sprintf(`{metadata: {namespace: shop, name: job%d, labels: {role: "0"}}, spec: {nodeName: n2}}`, created))
				}
			}
			s.answer(only(outcome{status: http.StatusTooManyRequests}, smallQuery, fullList))
			createPodsFor(stall)
			s.answer(only(outcome{delayed: 300 * time.Millisecond}, smallQuery, fullList))
			createPodsFor(2 * time.Minute)
			s.allow("next", 0, 3)
			s.putServer(0, 3)
			s.requireFlowFor("client0>server0", 10*time.Second)
		})
	}
}

// A label is renamed in the safe order: the new policy, the new label, and then the deletion of the old policy.
func TestDeletedPolicyDoesNotExposePodWhoseLabelsWait(t *testing.T) {
	simulateAPI(t, "20s", func(s *apiSimulation) {
		s.putServer(0, 3)
		s.putClient(0, 1)
		s.allow("old", 1, 3)
		s.allow("new", 1, 4)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 20 * time.Second}, smallQuery))
		s.putServer(0, 4)
		time.Sleep(time.Second)
		s.deletePolicy("old")
		s.requireFlowFor("client0>server0", 30*time.Second)
		s.awaitCurrent(time.Second)
	})
}
