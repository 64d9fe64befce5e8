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

// readinessPollInterval is how often the readiness of pods and nodes is read during a trial.
const lookAtReadiness = 3 * time.Second

// readiness records which nodes and pods are ready.
type readiness struct {
	ready map[string]bool
	err   error // error from the API server
}

// watchedResources returns the resources whose readiness the trial watches: the Nodes, and the pods in the policies'
// namespaces. A cluster-wide policy selects all pods.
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

// regressionsSince describes the nodes and pods that were ready in before and still exist but are no longer ready, or
// the API server's failure to respond.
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

// watchProblems streams problems, each once, until ctx is done: flows that the policies deny, nodes and pods that stop
// being ready, and agents that do not respond.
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

// watchDenied reports the flows that the policies deny. It also requests the records from before its streams open,
// because the nodes start enforcing the policies earlier.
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

// verifier returns the check that precedes an automatic confirmation. It requires that every node enforced the policies
// for at least half of the observation time, and returns complete records that contain no denial by them.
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

// recordedProblems describes the flows that the policies denied, and the agents whose records are unavailable.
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

// denialFilter selects the records to report: one for each pair of workloads and port, and one for each node that lost
// records.
type denials struct {
	policies []string
	known    map[string]bool
}

// add reports whether r is a new problem. Lost records count, because they may include a denial by one of the policies.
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

// deniedByTrial reports whether one of the named policies denied the flow in r, or whether the suspended version of one
// would have allowed it.
func denies(r flow.Record, names []string) bool {
	tried := func(name string) bool { return slices.Contains(names, name) }
	if r.Audit != nil && r.Audit.Verdict == flow.Allowed && tried(r.Audit.Policy+Suffix) {
		return true
	}
	return r.Why != nil && (tried(r.Policy) || slices.ContainsFunc(r.IsolatedBy, tried))
}
