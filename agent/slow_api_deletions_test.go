package agent

import (
	"fmt"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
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

// The faults delay the agent's knowledge of the end of the old namespace.
func TestPodOfRecreatedNamespaceStartsWithoutTheOldPolicies(t *testing.T) {
	for name, fault := range map[string]struct{ watchLag, firstQueryDelay, laterQueryDelay time.Duration }{
		"late watch":       {watchLag: 500 * time.Millisecond},
		"late first query": {firstQueryDelay: 10 * time.Second},
		"late queries":     {laterQueryDelay: 500 * time.Millisecond},
	} {
		for _, release := range simulatedReleases() {
			simulateAPI(t, name+" "+release, func(s *apiSimulation) {
				s.release = release
				s.watchLag = map[string]time.Duration{"namespaces": fault.watchLag}
				s.allow("old", 0, 0)
				s.startAgent(time.Second)
				s.change(watch.Modified, "namespaces", `{metadata: {name: shop, deletionTimestamp: "2000-01-01T00:00:00Z"}}`)
				time.Sleep(5 * time.Second)
				for _, pod := range []string{"client0", "client1", "client2", "server0", "server1"} {
					s.change(watch.Deleted, "pods", fmt.Sprintf(`{metadata: {namespace: shop, name: %s}}`, pod))
				}
				s.answer(only(outcome{delayed: fault.firstQueryDelay}, smallQuery))
				s.deletePolicy("old")
				time.Sleep(time.Second)
				s.answer(only(outcome{delayed: fault.laterQueryDelay}, smallQuery))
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

func TestStuckNamespacesCauseNoSteadyRequests(t *testing.T) {
	const stuck, period = 50, 10 * time.Minute
	for _, release := range simulatedReleases() {
		simulateAPI(t, release, func(s *apiSimulation) {
			s.release = release
			// The objects bypass the reference evaluator, because they select no pod.
			write := func(kind watch.EventType, resource string, metadata func(name string) map[string]any) {
				for i := range stuck {
					s.write(kind, resource, &unstructured.Unstructured{Object: map[string]any{"metadata": metadata(fmt.Sprint("stuck", i))}})
				}
			}
			namespace := func(name string) map[string]any {
				return map[string]any{"name": name, "deletionTimestamp": "2000-01-01T00:00:00Z"}
			}
			policy := func(name string) map[string]any { return map[string]any{"namespace": name, "name": name} }
			countRequests := func() int {
				s.awaitCurrent(time.Second)
				s.takeRequests()
				time.Sleep(period)
				counts := s.takeRequests()
				return counts[smallQuery] + counts[fullList] + counts[watchRequest]
			}
			write(watch.Added, "namespaces", namespace)
			write(watch.Added, "networkpolicies", policy)
			s.startAgent(time.Second)
			idle := countRequests()
			write(watch.Deleted, "networkpolicies", policy)
			// The watches' own requests vary by jitter, but by less than one per stuck namespace.
			if got := countRequests(); got >= idle+stuck {
				s.Errorf("got %d requests in %v, want about the %d of an idle agent", got, period, idle)
			}
		})
	}
}
