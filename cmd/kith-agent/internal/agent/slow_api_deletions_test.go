package agent

import (
	"fmt"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/watch"
)

func TestDeferredDeletionDoesNotWaitForTheCheckOfAnEarlierOne(t *testing.T) {
	simulateAPI(t, "10s", func(s *apiSimulation) {
		s.release = "v1.34.0"
		s.allow("p", 1, 0)
		s.allow("q", 0, 1)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 10 * time.Second}, smallQuery))
		s.deletePolicy("p")
		time.Sleep(time.Second)
		s.deletePolicy("q")
		s.awaitCurrent(11 * time.Second)
	})
}

func TestDeferredDeletionDoesNotWaitForAnUnansweredCheck(t *testing.T) {
	simulateAPI(t, "1h", func(s *apiSimulation) {
		s.release = "v1.34.0"
		s.allow("p", 1, 0)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: time.Hour}, smallQuery))
		s.deletePolicy("p")
		time.Sleep(time.Second)
		s.answer(always(outcome{}))
		s.awaitCurrent(15 * time.Second)
	})
}

// A second event for a deferred deletion would make it look newer than the request that waits for it.
func TestDeletionReachesThePolicyWatchOnce(t *testing.T) {
	const lag = 30 * time.Second
	for name, deleteTwice := range map[string]func(*apiSimulation){
		"two requests": func(s *apiSimulation) {
			s.deletePolicy("p")
			time.Sleep(time.Second)
			s.deletePolicy("p")
		},
		"a list and then the watch": func(s *apiSimulation) {
			s.dropWatches() // the agent lists soon after the end of the watch has reached it
			s.deletePolicy("p")
		},
	} {
		simulateAPI(t, name, func(s *apiSimulation) {
			s.release = "v1.34.0"
			s.allow("p", 1, 0)
			s.watchLag = map[string]time.Duration{"networkpolicies": lag}
			s.startAgent(time.Second)
			s.answer(only(outcome{delayed: lag + 10*time.Second}, smallQuery))
			deleteTwice(s)
			s.awaitCurrent(2 * time.Minute)
		})
	}
}

// An etcd restore brings the policy back without an event, so the resumed watch delivers a second deletion.
func TestDeletionAfterRestoreDoesNotEndTheWaitForTheFirst(t *testing.T) {
	simulateAPI(t, "10s", func(s *apiSimulation) {
		s.release = "v1.34.0"
		s.allow("p", 1, 0)
		s.startAgent(time.Second)
		s.answer(only(outcome{delayed: 10 * time.Second}, smallQuery, fullList))
		var backup int
		s.do(func() { backup = len(s.log) })
		s.deletePolicy("p")
		time.Sleep(time.Second)
		s.dropWatches()
		s.do(func() { clear(s.log[backup:]) })
		s.deletePolicy("p")
		s.awaitCurrent(time.Minute)
	})
}

// The faults affect only the requests with which the agent awaits the end of the old namespace.
func TestPodOfRecreatedNamespaceStartsWithoutTheOldPolicies(t *testing.T) {
	for name, fault := range map[string]func(requestKind) outcome{
		"late watch": only(outcome{delayed: 10 * time.Second}, watchRequest),
		"lost watch": only(outcome{lost: true}, watchRequest),
		"late query": only(outcome{delayed: 10 * time.Second}, smallQuery),
	} {
		for _, release := range simulatedReleases() {
			simulateAPI(t, name+" "+release, func(s *apiSimulation) {
				s.release = release
				s.allow("old", 0, 0)
				s.startAgent(time.Second)
				s.change(watch.Modified, "namespaces", `{metadata: {name: shop, deletionTimestamp: "2000-01-01T00:00:00Z"}}`)
				time.Sleep(5 * time.Second)
				for _, pod := range []string{"client0", "client1", "client2", "server0", "server1"} {
					s.change(watch.Deleted, "pods", fmt.Sprintf(`{metadata: {namespace: shop, name: %s}}`, pod))
				}
				s.answer(fault)
				s.deletePolicy("old")
				time.Sleep(time.Second)
				s.answer(only(outcome{lost: true}, watchRequest))
				s.change(watch.Deleted, "namespaces", `{metadata: {name: shop}}`)
				s.change(watch.Added, "namespaces", `{metadata: {name: shop}}`)
				s.allow("new", 2, 0)
				s.putClient(0, 0)
				s.putServer(2, 0)
				s.startServer(2, 1)
				s.awaitCurrent(time.Second)
				s.deletePolicy("new")
				s.awaitCurrent(time.Second)
			})
		}
	}
}
