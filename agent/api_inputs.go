package agent

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/problems"
)

const (
	// inputReportDelay limits how long a report waits for the received objects to reach the kernel. The wait continues in
	// the background for up to inputWriteTimeout, so that a later report has its result despite further changes.
	inputReportDelay  = time.Second
	inputWriteTimeout = apiwatch.RequestTimeout
	// maxListsWithoutWatch is the number of lists in a row after which a failing watch is reported. A restart of the
	// API server causes fewer lists, so it is not reported.
	maxListsWithoutWatch = 4
)

// inputTracker reports which objects of the API server are in the kernel, and how current they are.
type inputTracker struct {
	monitor   apiwatch.Monitor
	isWriting func() bool // false until the watches have synced
	// awaitWritten returns nil once every object that the watches have delivered is in the kernel.
	awaitWritten func(context.Context) error

	mu          sync.Mutex
	written     map[string]inputState // of each input in the kernel
	writtenAsOf time.Time             // when the watches reported the states in written
}

// inputState is the part of an apiwatch.State that is reported only once it holds for the kernel. The digest alone does
// not show that: it is unchanged after a creation and a deletion, of which the kernel may have only the first.
type inputState struct {
	digest    string
	confirmed time.Time
}

// inputs returns the value of agentapi.Report.Inputs.
func (t *inputTracker) inputs(ctx context.Context) (all []agentapi.Input) {
	now, states, received := time.Now(), t.monitor.States(), map[string]inputState{}
	for _, s := range states {
		received[s.Name] = inputState{s.Digest, s.Confirmed}
	}
	if !maps.Equal(received, t.writtenStates()) && t.isWriting() {
		done := make(chan struct{})
		go func() { defer close(done); t.recordOnceWritten(context.WithoutCancel(ctx), received, now) }()
		select {
		case <-done:
		case <-time.After(inputReportDelay):
		}
	}
	written := t.writtenStates()
	for _, s := range states {
		age := time.Since(cmp.Or(written[s.Name].confirmed, s.Confirmed))
		all = append(all, agentapi.Input{Resource: s.Name, AgeSeconds: age.Round(time.Millisecond).Seconds(), Digest: written[s.Name].digest})
	}
	return all
}

func (t *inputTracker) writtenStates() map[string]inputState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.written
}

func (t *inputTracker) recordOnceWritten(ctx context.Context, states map[string]inputState, asOf time.Time) {
	ctx, cancel := context.WithTimeout(ctx, inputWriteTimeout)
	defer cancel()
	err := t.awaitWritten(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && !asOf.Before(t.writtenAsOf) {
		t.written, t.writtenAsOf = states, asOf
	}
}

func (t *inputTracker) problems() []agentapi.Problem {
	return inputProblems(t.monitor.States(), t.monitor.IsStale)
}

// watchState returns the state of the named watch, or the zero State before that watch runs.
func watchState(watches *apiwatch.Monitor, name string) apiwatch.State {
	for _, s := range watches.States() {
		if s.Name == name {
			return s
		}
	}
	return apiwatch.State{}
}

// inputProblems returns a problem for each missing CRD, and one for all inputs that are stale in the same way.
func inputProblems(states []apiwatch.State, isStale func(apiwatch.State) bool) (all []agentapi.Problem) {
	var stale, auxiliary, unwatched []apiwatch.State
	for _, s := range states {
		switch {
		case apierrors.IsNotFound(s.Err):
			all = append(all, missingCRDProblem(s))
		case s.Digest == "" && !s.Auxiliary: // never listed; readiness or another problem already reports that
		case isStale(s) && s.Auxiliary:
			auxiliary = append(auxiliary, s)
		case isStale(s):
			stale = append(stale, s)
		case s.ListsWithoutWatch >= maxListsWithoutWatch:
			unwatched = append(unwatched, s)
		}
	}
	add := func(inputs []apiwatch.State, p agentapi.Problem) {
		var names []string
		var cause string
		for _, s := range inputs {
			names = append(names, s.Name)
			if cause == "" && s.Err != nil {
				cause = ": " + s.Err.Error()
			}
		}
		if len(names) > 0 {
			p.Code, p.Detail = agentapi.CodeInputStale, p.Detail+strings.Join(names, ", ")+cause
			all = append(all, problems.WithDefaults(p))
		}
	}
	add(stale, agentapi.Problem{Detail: "the agent cannot confirm that it has the current "})
	add(auxiliary, agentapi.Problem{
		Cause: agentapi.CauseLimitedEffect, Detail: "the agent cannot confirm that it has the current ",
		Effect: "The node ignores changes of these objects. It still follows policies.",
	})
	add(unwatched, agentapi.Problem{
		Cause: agentapi.CauseLimitedEffect, Detail: "the agent keeps listing, because it cannot watch ",
		Effect: "Changes reach the node late, and the API server has more load.",
	})
	return all
}

func missingCRDProblem(s apiwatch.State) agentapi.Problem {
	p := agentapi.Problem{Code: agentapi.CodeCRDMissing, Detail: fmt.Sprintf("the API server does not serve %s", s.Name)}
	if s.Name == apiwatch.ClusterNetworkPolicies && s.Digest == "" {
		p.Cause = agentapi.CauseLimitedEffect // this CRD is optional, and the agent has never seen it
	}
	return problems.WithDefaults(p)
}
