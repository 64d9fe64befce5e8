package agent

import (
	"testing"
	"time"
)

// In these tests, the agent's lists reach an API server whose kine has not polled for the last writes yet.

func TestPodStartsWithPolicyThatStaleListsLack(t *testing.T) {
	for name, podLag := range map[string]time.Duration{"the pod arrives before its ADD": 0, "the pod arrives during its ADD": 500 * time.Millisecond} {
		simulateAPI(t, name, func(s *apiSimulation) {
			s.watchLag = map[string]time.Duration{"pods": podLag, "networkpolicies": time.Second}
			s.startAgent(time.Second)
			s.freezeLists()
			s.allow("p", 1, 1)
			s.putServer(2, 1)
			time.Sleep(10 * time.Millisecond)
			s.startServer(2, 1)
			s.awaitCurrent(2 * time.Second)
		})
	}
}

func TestRelabeledPodWaitsForPolicyThatStaleListsLack(t *testing.T) {
	simulateAPI(t, "1s", func(s *apiSimulation) {
		s.watchLag = map[string]time.Duration{"networkpolicies": time.Second}
		s.allow("old", 2, 0)
		s.startAgent(time.Second)
		s.freezeLists()
		s.allow("new", 2, 1)
		s.putServer(0, 1)
		s.awaitCurrent(2 * time.Second)
	})
}

func TestStaleListDoesNotRemoveANewPolicy(t *testing.T) {
	simulateAPI(t, "1s", func(s *apiSimulation) {
		s.startAgent(time.Second)
		time.Sleep(15 * time.Second)
		s.freezeLists()
		s.allow("p", 1, 0)
		s.awaitCurrent(time.Second)
		s.dropWatches()
		time.Sleep(10 * time.Second)
		s.awaitCurrent(time.Second)
	})
}

func TestPodStartsWithoutDelayIfListsAreCurrent(t *testing.T) {
	simulateAPI(t, "etcd", func(s *apiSimulation) {
		s.startAgent(time.Second)
		s.allow("p", 1, 1)
		s.putServer(2, 1)
		time.Sleep(10 * time.Millisecond)
		s.takeRequests()
		start := time.Now()
		s.startServer(2, 1)
		if got := time.Since(start); got != 0 {
			t.Errorf("got a delay of %v, want none", got)
		}
		s.limitRequests(map[requestKind]int{smallQuery: 4}) // the pod, its namespace, and the two kinds of policies
	})
}
