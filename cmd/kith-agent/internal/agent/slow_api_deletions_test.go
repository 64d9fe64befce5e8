package agent

import (
	"testing"
	"time"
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
