package trial

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/policy/flow"
)

// lookAtReadiness is how often pods and nodes are looked at while policies are on trial.
const lookAtReadiness = 3 * time.Second

// readiness is which nodes and pods are ready.
type readiness struct {
	ready map[string]bool
	err   error // the API server's
}

// places are the lists of the pods that the policies may be for or about: those of their namespaces, or all.
func (t *trial) places() []cluster.Resource {
	all := []cluster.Resource{cluster.Nodes}
	for _, o := range t.objects {
		if o.key.Namespace == "" {
			return []cluster.Resource{cluster.Nodes, cluster.Pods}
		}
		if pods := cluster.Pods.In(o.key.Namespace); !slices.Contains(all, pods) {
			all = append(all, pods)
		}
	}
	return all
}

// readReadiness reads the Ready condition, which has the same form for nodes and pods.
func readReadiness(ctx context.Context, k *cluster.Client, places []cluster.Resource) readiness {
	ready := map[string]bool{}
	for _, place := range places {
		err := k.Each(ctx, place, func(u *unstructured.Unstructured) error {
			name := strings.ToLower(u.GetKind()) + " " + path.Join(u.GetNamespace(), u.GetName())
			conditions, _, err := unstructured.NestedSlice(u.Object, "status", "conditions")
			for _, c := range conditions {
				if c, _ := c.(map[string]any); c["type"] == string(corev1.PodReady) {
					ready[name] = c["status"] == string(corev1.ConditionTrue)
				}
			}
			return err
		})
		if err != nil {
			return readiness{err: err}
		}
	}
	return readiness{ready: ready}
}

// worse says what was ready before, and is there and not ready now, or that the API server does not answer.
func (r readiness) worse(than readiness) (signs []string) {
	if r.err != nil {
		return []string{fmt.Sprintf("the API server is not responding: %v", r.err)}
	}
	for _, name := range slices.Sorted(maps.Keys(r.ready)) {
		if !r.ready[name] && than.ready[name] {
			signs = append(signs, name+" is no longer ready")
		}
	}
	return signs
}

// watch returns signs of trouble as they come, each once, until ctx ends: what the policies deny, who is not ready any more, and who does
// not answer.
func (t *trial) watch(ctx context.Context, before readiness, since time.Time) <-chan string {
	signs := make(chan string)
	tell := func(text string) {
		select {
		case signs <- text:
		case <-ctx.Done():
		}
	}
	go func() {
		known := map[string]bool{}
		for {
			for _, sign := range readReadiness(ctx, t.Client, t.places()).worse(before) {
				if !known[sign] && ctx.Err() == nil {
					known[sign] = true
					tell(sign)
				}
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(lookAtReadiness):
			}
		}
	}()
	go t.watchDenied(ctx, since, tell)
	return signs
}

// watchDenied reports what the policies deny. It includes the records from before its streams are open, because the nodes
// enforce the policies first.
func (t *trial) watchDenied(ctx context.Context, since time.Time, tell func(string)) {
	agents, err := t.Agents(ctx)
	if err != nil {
		tell(fmt.Sprintf("cannot observe denied flows: %v", err))
		return
	}
	seen := denials{policies: t.names(), known: map[string]bool{}}
	_ = t.Follow(ctx, agents, flow.Query{Since: since, Follow: true, Filter: flow.Filter{Verdict: flow.Denied}}, cluster.Follower{
		Warn: tell,
		Take: func(r flow.Record) error {
			if seen.add(r) {
				tell(r.String())
			}
			return nil
		},
	})
}

// verifier returns the check that precedes an automatic confirmation: every node enforced the policies for at least half of the
// observation time, and returns its complete records of denied flows.
func (t *trial) verifier(ctx context.Context, plan trialPlan) func() []string {
	unaware := make(chan []string, 1)
	go func() { unaware <- t.unaware(ctx, time.Until(plan.decide)/2) }()
	return func() []string {
		if nodes := <-unaware; len(nodes) > 0 {
			return []string{"these nodes did not report the policies in time, so their effect there is unknown: " + strings.Join(nodes, ", ")}
		}
		agents, err := t.Agents(ctx)
		if err != nil {
			return []string{fmt.Sprintf("cannot observe denied flows: %v", err)}
		}
		records, failed := t.AllRecords(ctx, agents, flow.Query{Since: plan.since, Filter: flow.Filter{Verdict: flow.Denied}})
		return recordedProblems(t.names(), records, agents, failed)
	}
}

// recordedProblems returns what the policies denied, and the agents whose records are unavailable.
func recordedProblems(policies []string, records []flow.Record, agents []cluster.Agent, failed []error) (problems []string) {
	for i, err := range failed {
		if err != nil {
			problems = append(problems, fmt.Sprintf("cannot observe denied flows on %s: %v", agents[i].Node, err))
		}
	}
	seen := denials{policies: policies, known: map[string]bool{}}
	for _, r := range records {
		if seen.add(r) {
			problems = append(problems, r.String())
		}
	}
	return problems
}

// denials selects the records to report: one for each two workloads and port, and one for each node that lost records.
type denials struct {
	policies []string
	known    map[string]bool
}

// add reports whether a record is a new problem. A lost record may be a denial by one of the policies.
func (d denials) add(r flow.Record) bool {
	key := r.Node
	if r.Lost == 0 {
		key = fmt.Sprint(output.PartyName(r.Source), output.PartyName(r.Destination), r.Destination.Port, r.Protocol)
	}
	if d.known[key] || r.Lost == 0 && !denies(r, d.policies) {
		return false
	}
	d.known[key] = true
	return true
}

// denies reports whether one of the policies denied what a record is of, or the version that waits would allow it.
func denies(r flow.Record, names []string) bool {
	tried := func(name string) bool { return slices.Contains(names, name) }
	if r.Audit != nil && r.Audit.Verdict == flow.Allowed && tried(r.Audit.Policy+Suffix) {
		return true
	}
	return r.Why != nil && (tried(r.Policy) || slices.ContainsFunc(r.IsolatedBy, tried))
}
