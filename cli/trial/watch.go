package trial

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/policy/flow"
)

// watchedResources returns the resources whose readiness the trial watches: the Nodes, and the pods in the policies'
// namespaces. If any policy is cluster-wide, the pods of all namespaces are watched.
func (t *trial) watchedResources() []cluster.Resource {
	all := []cluster.Resource{cluster.Nodes}
	for _, o := range t.policies {
		if o.key.Namespace == "" {
			return []cluster.Resource{cluster.Nodes, cluster.Pods}
		}
		if pods := cluster.Pods.In(o.key.Namespace); !slices.Contains(all, pods) {
			all = append(all, pods)
		}
	}
	return all
}

// watchProblems returns a channel that receives a message for each new problem until ctx is done. The problems are
// flows that the policies deny, nodes and pods that stop being ready, and agents that do not respond.
func (t *trial) watchProblems(ctx context.Context, since time.Time) <-chan string {
	problems := make(chan string)
	report := func(text string) {
		select {
		case problems <- text:
		case <-ctx.Done():
		}
	}
	for _, w := range t.readinessWatches {
		known := map[string]bool{}
		go w.follow(ctx, func(problem string) {
			if !known[problem] && ctx.Err() == nil {
				known[problem] = true
				report(problem)
			}
		})
	}
	go t.watchDenied(ctx, since, report)
	return problems
}

// watchDenied reports the flows that the policies deny. It includes past records back to since, because the nodes start
// enforcing the policies before the flow streams are open.
func (t *trial) watchDenied(ctx context.Context, since time.Time, report func(string)) {
	agents, err := t.Agents(ctx)
	if err != nil {
		report(fmt.Sprintf("cannot observe denied flows: %v", err))
		return
	}
	seen := denialFilter{policies: t.trialNames(), reported: map[string]bool{}}
	_ = t.Follow(ctx, agents, flow.Query{Since: since, Follow: true, Filter: flow.Filter{Verdict: flow.Denied}}, cluster.Follower{
		Warn: report,
		OnRecord: func(r flow.Record) error {
			if seen.add(r) {
				report(r.String())
			}
			return nil
		},
	})
}

// newMissedProblemCheck returns the function that runs before an automatic confirmation. The function returns no
// problems only if every node received the policies within the first half of the observation time, every node's
// stored flow records are complete and contain no denial by the policies, and no node or pod has become unready.
func (t *trial) newMissedProblemCheck(ctx context.Context, plan trialPlan) func() []string {
	if time.Now().After(plan.deliverBy) {
		return func() []string {
			return []string{"applying the policies left too little time to observe them: increase --confirm"}
		}
	}
	lagging, regressions := make(chan []string, 1), make(chan []string, 1)
	go func() { lagging <- t.awaitDelivery(ctx, time.Until(plan.deliverBy)) }()
	go func() { regressions <- lastRegressions(ctx, t.readinessWatches, plan) }()
	return func() []string {
		if nodes := <-lagging; len(nodes) > 0 {
			return []string{"these nodes did not report the policies in time, so their effect there is unknown: " + strings.Join(nodes, ", ")}
		}
		agents, err := t.Agents(ctx)
		if err != nil {
			return []string{fmt.Sprintf("cannot observe denied flows: %v", err)}
		}
		records, failed := t.AllRecords(ctx, agents, flow.Query{Since: plan.start, Filter: flow.Filter{Verdict: flow.Denied}})
		return append(recordedProblems(t.trialNames(), records, agents, failed), <-regressions...)
	}
}

// recordedProblems describes the flows that the policies denied, and the agents whose records are unavailable.
func recordedProblems(policies []string, records []flow.Record, agents []cluster.Agent, failed []error) (problems []string) {
	for i, err := range failed {
		if err != nil {
			problems = append(problems, fmt.Sprintf("cannot observe denied flows on %s: %v", agents[i].Node, err))
		}
	}
	seen := denialFilter{policies: policies, reported: map[string]bool{}}
	for _, r := range records {
		if seen.add(r) {
			problems = append(problems, r.String())
		}
	}
	return problems
}

// denialFilter deduplicates denied flow records. It passes one record for each combination of source workload,
// destination workload and port, and one notice of lost records for each node.
type denialFilter struct {
	policies []string
	reported map[string]bool
}

// add records r, and reports whether it is a problem that has not been reported yet. A notice of lost records is a
// problem, because those records may have included a denial by the trial's policies.
func (d denialFilter) add(r flow.Record) bool {
	if r.Stray == flow.StrayNoPod { // the pod was deleted or is not known yet, so no selector could match it
		return false
	}
	key := r.Node
	if r.Lost == 0 {
		key = fmt.Sprint(output.EndpointName(r.Source), output.EndpointName(r.Destination), r.Destination.Port, r.Protocol)
	}
	if len(d.policies) == 0 || d.reported[key] || r.Lost == 0 && !deniedByTrial(r, d.policies) {
		return false
	}
	d.reported[key] = true
	return true
}

// deniedByTrial reports whether the flow in r was denied by a bridge or one of the named trial policies, or would have
// been allowed by an old version that the trial has suspended.
func deniedByTrial(r flow.Record, names []string) bool {
	tried := func(name string) bool {
		return slices.Contains(names, name) || strings.Contains(name, "/"+bridgePrefix)
	}
	if r.Audit != nil && r.Audit.Verdict == flow.Allowed && tried(r.Audit.Policy+copySuffix) {
		return true
	}
	return r.Decision != nil && (tried(r.Policy) || slices.ContainsFunc(r.IsolatedBy, tried))
}
