package agent

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// randomOutcomes answers each request at once, late, with an error or never.
func randomOutcomes(r *rand.Rand) func(requestKind) outcome {
	return func(requestKind) outcome {
		late := 2*time.Second + time.Duration(r.Int64N(int64(38*time.Second)))
		return [...]outcome{
			{queued: late}, {queued: late}, {delayed: late}, {delayed: late}, {delayed: late},
			{status: http.StatusTooManyRequests}, {status: http.StatusInternalServerError}, {lost: true}, 15: {},
		}[r.IntN(16)]
	}
}

// TestRulesetsFollowTheAPIAtAnySpeed makes only those sequences of changes whose order the manual guarantees, and lets
// the node catch up between them. A seed fixes the changes, but not the order of concurrent requests.
func TestRulesetsFollowTheAPIAtAnySpeed(t *testing.T) {
	const patience = 20 * time.Minute
	for seed := range testscale.Seeds(t, 20) {
		simulateAPI(t, fmt.Sprint("seed ", seed), func(s *apiSimulation) {
			r, started := rand.New(rand.NewPCG(seed, 1)), time.Now()
			role, name := func() int { return r.IntN(3) }, func() string { return fmt.Sprint("p", r.IntN(4)) }
			s.release = simulatedReleases()[seed%2]
			edits := []func(){
				func() { s.allow(name(), role(), role()) }, func() { s.deny(name(), role(), role()) }, func() { s.deletePolicy(name()) },
			}
			pause := func() {
				time.Sleep(time.Duration(r.IntN(3000)) * time.Millisecond)
				if r.IntN(8) == 0 {
					s.dropWatches()
				}
				if r.IntN(16) == 0 {
					s.compact()
				}
			}
			s.answer(randomOutcomes(rand.New(rand.NewPCG(seed, 2))))
			s.startAgent(patience)
			for sequence := range 21 {
				edit := edits[r.IntN(len(edits))]
				switch {
				case sequence == 10:
					edit()
					s.putServer(2, role())
					s.startServer(2, 50)
				case sequence%3 == 0:
					s.requireExactStates()
					for range 4 {
						edit()
						pause()
					}
				case sequence%3 == 1:
					edit()
					pause()
					s.relabel(r.IntN(simulatedClients+2), role())
				default:
					for _, pod := range r.Perm(simulatedClients + 2) {
						s.relabel(pod, role())
						pause()
					}
				}
				s.awaitCurrent(patience)
			}
			// Without faults, the four resources need eight watches and eight queries per minute.
			minutes := int(time.Since(started)/time.Minute) + 5
			s.limitRequests(map[requestKind]int{fullList: 10 * minutes, watchRequest: 20 * minutes, smallQuery: 40 * minutes})
		})
	}
}

func TestSlowAPIServerDelaysChangesByItsOwnDelayAndCausesNoLists(t *testing.T) {
	for _, delay := range []time.Duration{2 * time.Second, 10 * time.Second, 40 * time.Second} {
		for name, decide := range map[string]func(requestKind) outcome{
			"responses": always(outcome{delayed: delay}),
			"requests":  always(outcome{queued: delay}),
			"lists":     only(outcome{queued: delay}, fullList, smallQuery),
			"watches":   only(outcome{delayed: delay}, watchRequest),
		} {
			simulateAPI(t, fmt.Sprint(name, " ", delay), func(s *apiSimulation) {
				s.startAgent(time.Second)
				s.answer(decide)
				s.takeRequests()
				for start, i := time.Now(), 0; time.Since(start) < 10*time.Minute; i++ {
					time.Sleep(7 * time.Second)
					s.allow("p", i%2, 0)
					s.awaitCurrent(delay + time.Second)
				}
				// A check whose bookmark is late makes a second query.
				s.limitRequests(map[requestKind]int{fullList: 0, watchRequest: 100, smallQuery: 200})
				s.putServer(2, 0)
				s.startServer(2, 2)
				s.awaitCurrent(time.Second)
			})
		}
	}
}

func TestAgentStartsBehindSlowAPIServer(t *testing.T) {
	simulateAPI(t, "40s", func(s *apiSimulation) {
		s.answer(always(outcome{delayed: 40 * time.Second}))
		s.startAgent(81 * time.Second) // the lists, and then the queries
	})
}

func TestRelistIsOneChange(t *testing.T) {
	for kind, protect := range map[string]func(s *apiSimulation, name string, role int){
		"NetworkPolicy":        func(s *apiSimulation, name string, role int) { s.allow(name, 1, role) },
		"ClusterNetworkPolicy": func(s *apiSimulation, name string, role int) { s.deny(name, 0, role) },
	} {
		simulateAPI(t, kind, func(s *apiSimulation) {
			from, to := "a", "z"
			protect(s, from, 0)
			s.startAgent(time.Second)
			for range 20 {
				s.answer(always(outcome{status: http.StatusServiceUnavailable}))
				s.dropWatches()
				protect(s, to, 0)
				protect(s, from, 1)
				for i := range 30 {
					protect(s, fmt.Sprint("m", i), 2)
				}
				protect(s, to, 0) // neither names nor resource versions give a safe order
				s.compact()
				s.answer(always(outcome{}))
				s.awaitCurrent(time.Minute)
				from, to = to, from
			}
		})
	}
}

func TestSlowListDoesNotUndoNewerEvents(t *testing.T) {
	simulateAPI(t, "20s", func(s *apiSimulation) {
		s.allow("deleted", 0, 0)
		s.allow("narrowed", 0, 0)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 20 * time.Second}, fullList))
		s.dropWatches()
		time.Sleep(5 * time.Second)
		s.deletePolicy("deleted")
		s.allow("narrowed", 1, 0)
		s.awaitCurrent(time.Second)
		time.Sleep(time.Minute)
		s.awaitCurrent(time.Second)
	})
}

func TestWatchResumesWhileListsAreRefused(t *testing.T) {
	simulateAPI(t, "429", func(s *apiSimulation) {
		s.startAgent(time.Second)
		s.answer(only(outcome{status: http.StatusTooManyRequests}, fullList))
		s.takeRequests()
		s.dropWatches()
		for i := range 10 {
			time.Sleep(time.Minute)
			s.allow("p", i%2, 0)
			s.awaitCurrent(time.Second)
		}
		s.limitRequests(map[requestKind]int{fullList: 4 * 35}) // for each resource, about one per period
	})
}

func TestPodStartsShareQueriesAndKeepTheirTarget(t *testing.T) {
	const pods = 110
	simulateAPI(t, "lag of 4s", func(s *apiSimulation) {
		s.answer(func(k requestKind) outcome {
			return outcome{delayed: map[requestKind]time.Duration{watchRequest: 4 * time.Second, smallQuery: 300 * time.Millisecond}[k]}
		})
		s.startAgent(time.Second)
		s.takeRequests()
		var starting sync.WaitGroup
		for i := range pods {
			s.putServer(2+i, 0)
			starting.Go(func() { time.Sleep(time.Duration(1+i) * 10 * time.Millisecond); s.startServer(2+i, 1) })
		}
		for i := range 70 {
			s.allow("p", i%2, 1)
			time.Sleep(time.Second)
		}
		starting.Wait()
		s.limitRequests(map[requestKind]int{fullList: 0, smallQuery: pods + 60}) // each ADD also reads its own pod
	})
}

func TestLabelChangeWaitsForPolicyWatchHoweverLongItLags(t *testing.T) {
	simulateAPI(t, "30s", func(s *apiSimulation) {
		s.allow("p", 1, 0)
		s.watchLag = map[string]time.Duration{"networkpolicies": 30 * time.Second}
		s.startAgent(time.Second)
		s.allow("p", 2, 0)
		s.putClient(0, 1)
		s.awaitCurrent(31 * time.Second)
	})
}

func TestPodThatLeavesClusterDenialWaitsForNetworkPolicies(t *testing.T) {
	simulateAPI(t, "4s", func(s *apiSimulation) {
		s.deny("old", 0, 0)
		s.watchLag = map[string]time.Duration{"networkpolicies": 4 * time.Second}
		s.startAgent(time.Second)
		s.allow("new", 2, 0)
		s.putClient(0, 1)
		s.awaitCurrent(5 * time.Second)
	})
}

func TestLaggingWatchCausesAtMostOneList(t *testing.T) {
	for lag, lists := range map[time.Duration]int{10 * time.Second: 0, 15 * time.Second: 1, 30 * time.Second: 1} {
		simulateAPI(t, lag.String(), func(s *apiSimulation) {
			s.watchLag = map[string]time.Duration{"pods": lag}
			s.startAgent(time.Second)
			s.takeRequests()
			time.Sleep(10 * time.Minute)
			s.limitRequests(map[requestKind]int{fullList: lists})
		})
	}
}

func TestRelabelOfNewPodKeepsItsPlaceInTheOrder(t *testing.T) {
	simulateAPI(t, "10s", func(s *apiSimulation) {
		s.change(watch.Deleted, "pods", `{metadata: {namespace: shop, name: client0}}`)
		s.putServer(1, 3)
		s.allow("first-role", 1, 0)
		s.allow("second-role", 2, 0)
		s.allow("closed", 9, 3)
		s.allow("open-to-first-role", 1, 4)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 10 * time.Second}, smallQuery))
		for _, role := range []int{1, 2} {
			s.putClient(0, role)
			time.Sleep(time.Second)
		}
		s.putServer(1, 4)
		s.awaitCurrent(11 * time.Second)
	})
}

func TestRelabelOfClientWaitsBehindThoseOfLocalServer(t *testing.T) {
	simulateAPI(t, "10s", func(s *apiSimulation) {
		s.allow("before", 9, 0)
		s.allow("between", 1, 3)
		s.allow("after", 9, 4)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 10 * time.Second}, smallQuery))
		for _, role := range []int{3, 4} {
			s.putServer(1, role)
			time.Sleep(time.Second)
		}
		s.putClient(0, 1)
		s.awaitCurrent(11 * time.Second)
	})
}

func TestRetriesOfLabelChecksObeyTheRateLimit(t *testing.T) {
	simulateAPI(t, "500", func(s *apiSimulation) {
		s.allow("p", 1, 0)
		s.startAgent(time.Second)
		s.answer(only(outcome{status: http.StatusInternalServerError}, smallQuery))
		s.takeRequests()
		for i := range 200 {
			s.putClient(i, 1)
			time.Sleep(100 * time.Millisecond)
		}
		s.limitRequests(map[requestKind]int{smallQuery: 20 * 20})
		s.answer(always(outcome{}))
		s.awaitCurrent(10 * time.Second)
	})
}

// Before Kubernetes 1.35, a deleted policy stays in effect until a query shows that its namespace is not terminating.
func TestDeferredDeletionDoesNotCountAsApplied(t *testing.T) {
	simulateAPI(t, "10s", func(s *apiSimulation) {
		s.release = "v1.34.0"
		s.allow("p", 1, 0)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 10 * time.Second}, smallQuery))
		s.deletePolicy("p")
		s.awaitCurrent(11 * time.Second)
	})
}
