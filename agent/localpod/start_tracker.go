package localpod

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// failureExpiry is how long a failed ADD is remembered if no further ADD follows. The kubelet retries a sandbox
// every 10 to 15 seconds.
const failureExpiry = 30 * time.Second

// StartTracker finds the pods whose CNI ADD keeps failing. The zero value is ready to use. It is not safe for
// concurrent use.
type StartTracker struct{ pods map[cni.Pod]addHistory }

// addHistory is the recent history of one pod's CNI ADD calls.
type addHistory struct {
	firstStart, lastStart, lastFailure time.Time
	running, failures                  int
	lastErr                            error // error of the last ADD that finished
	hasSuccessor                       bool  // another pod with the same name has had a later ADD
}

func (a addHistory) runningOrRecentlyFailed(now time.Time) bool {
	return a.running > 0 || now.Sub(a.lastFailure) < failureExpiry
}

// Start records that an ADD of the pod has started.
func (t *StartTracker) Start(pod cni.Pod, now time.Time) {
	if t.pods == nil {
		t.pods = map[cni.Pod]addHistory{}
	}
	maps.DeleteFunc(t.pods, func(_ cni.Pod, a addHistory) bool { return !a.runningOrRecentlyFailed(now) })
	for other, a := range t.pods {
		if other.Namespace == pod.Namespace && other.Name == pod.Name {
			a.hasSuccessor = other.UID != pod.UID
			t.pods[other] = a
		}
	}
	a := t.pods[pod]
	a.firstStart = cmp.Or(a.firstStart, now)
	a.lastStart = now
	a.running++
	t.pods[pod] = a
}

// Finish records the result of an ADD that has started. A success does not clear the history, because the CNI binary
// can still fail after the agent has done its part.
func (t *StartTracker) Finish(pod cni.Pod, err error, now time.Time) {
	a := t.pods[pod]
	a.running, a.lastErr = a.running-1, nil
	if err != nil && !reportedElsewhere(err) {
		a.failures++
		a.lastFailure = now
		a.lastErr = err
	}
	t.pods[pod] = a
}

// reportedElsewhere reports whether an error is covered by another problem: no free IP, an agent that is not ready, or
// a reserved hostPort.
func reportedElsewhere(err error) bool {
	spec, ok := errors.AsType[*types.Error](err)
	return errors.Is(err, cni.ErrExhausted) || ok && (spec.Code == types.ErrTryAgainLater || spec.Code == types.ErrInvalidNetworkConfig)
}

// Problems returns a problem for each pod that has not started within the grace period. listed contains the pods that
// the API server lists for this node.
func (t *StartTracker) Problems(listed []Pod, now time.Time) []agentapi.Problem {
	var all []agentapi.Problem
	grace := problems.Of(agentapi.CodePodStartFailing).Grace
	for pod, a := range t.pods {
		inAPI := slices.ContainsFunc(listed, func(p Pod) bool { return p.Matches(pod) })
		p := problems.WithDefaults(agentapi.Problem{Code: agentapi.CodePodStartFailing, Object: podObjectName(pod.Namespace, pod.Name)})
		// The ADD of a pod that was deleted meanwhile also times out, but the kubelet does not retry it. So a pod that
		// is missing from the API is reported only if it is static or has had several attempts.
		wanted := inAPI || isStaticPod(pod) || a.failures+a.running > 1
		switch {
		case a.hasSuccessor: // the problem would name the successor
			continue
		case !wanted || !a.runningOrRecentlyFailed(now):
			continue
		case a.lastErr != nil && now.Sub(a.firstStart) >= grace:
			p.Detail = fmt.Sprintf("CNI ADD fails: %v", a.lastErr)
		case a.running > 0 && now.Sub(a.lastStart) >= grace:
			p.Detail = fmt.Sprintf("CNI ADD has not finished within %s", grace)
		default:
			continue
		}
		if !inAPI {
			p.Remedy = remedyAllowMirrorPod
		}
		all = append(all, p)
	}
	slices.SortFunc(all, func(a, b agentapi.Problem) int { return cmp.Compare(a.Object, b.Object) })
	return all
}
