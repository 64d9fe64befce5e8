package enforce

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

const (
	// estimateLifetime is how long a nodeCountEstimate is used. It is renewed after half of that time.
	estimateLifetime = 30 * time.Second
	// minEstimateInterval limits the CPU time for estimates, each of which reads every policy.
	minEstimateInterval = 2 * time.Second
)

// rateShare computes this node's share of the cluster's rate of rounds. It affects only when a round starts, and not
// what the round confirms.
//
// Every node sees every new pod and every policy, so the nodes can divide the rate without talking to each other. Each
// new pod in the cluster gets an equal part of the rate, which is divided among the nodes that defer the pod. The
// shares of all nodes thus add up to at most 1. In addition, every node has a minimum share of one divided by the
// number of nodes.
type rateShare struct {
	enforcer      *Enforcer
	newPods       atomic.Int64 // pods that have appeared in the cluster since the last round, deferred or not
	lastEstimated time.Time    // used only by labelBarrier.run

	mu        sync.Mutex
	estimates map[string]nodeCountEstimate // by estimateKey
}

// nodeCountEstimate is the number of nodes that defer a new pod.
type nodeCountEstimate struct {
	nodes int
	at    time.Time
}

// estimateKey is equal for the pods of one rollout. It ignores the labels with which Kubernetes tells such pods apart.
func estimateKey(p *identity.Pod) string {
	shared := maps.Clone(p.Labels)
	for _, key := range []string{
		"topology.kubernetes.io/region", "topology.kubernetes.io/zone",
		"statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index", "batch.kubernetes.io/job-completion-index",
	} {
		delete(shared, key)
	}
	return p.Namespace + "/" + identity.MakeLabels(shared).String()
}

// takeCompetingNodes returns the inverse of the share of a round with the given changes, and starts counting the new
// pods for the next round.
func (s *rateShare) takeCompetingNodes(changes map[objectKey]deferredChange, allNodes int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.estimates, func(_ string, e nodeCountEstimate) bool { return time.Since(e.at) > estimateLifetime })
	parts, ownPods := 0.0, int64(0)
	for _, c := range changes {
		if !c.isNewPod {
			continue
		}
		ownPods++
		if e, known := s.estimates[estimateKey(c.pod)]; known {
			parts += 1 / float64(e.nodes)
		}
	}
	newPods := max(s.newPods.Swap(0), ownPods)
	if parts == 0 {
		return allNodes
	}
	return int(min(float64(newPods)/parts, float64(allNodes)))
}

// estimate queues the computation of one missing or old nodeCountEstimate for the new pods among changes.
func (s *rateShare) estimate(changes map[objectKey]deferredChange, allNodes int) {
	shareAffectsCost := roundCost(queriesPerRound, allNodes) > roundCost(queriesPerRound, 1)
	if !shareAffectsCost || time.Since(s.lastEstimated) < minEstimateInterval {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range changes {
		if !c.isNewPod || time.Since(s.estimates[estimateKey(c.pod)].at) < estimateLifetime/2 {
			continue
		}
		s.lastEstimated = time.Now()
		s.enforcer.put(allObjectsKey[nodeCountEstimate]{}, func(r *compile.Compiler) {
			nodes, ok := r.CountNodesNeedingSync(*c.pod)
			if !ok {
				nodes = allNodes
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			s.estimates[estimateKey(c.pod)] = nodeCountEstimate{max(nodes, 1), time.Now()}
		})
		return
	}
}
