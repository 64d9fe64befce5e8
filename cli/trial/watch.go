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
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

// readinessPollInterval is how often the readiness of pods and nodes is read during a trial.
const readinessPollInterval = 3 * time.Second

// readiness records which nodes and pods are ready.
type readiness struct {
	ready       map[string]bool
	terminating map[string]types.UID // has the UID, because a StatefulSet reuses the names of its pods
	err         error                // error from the API server
}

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

// readReadiness reads the Ready condition, which has the same form for nodes and pods.
func readReadiness(ctx context.Context, client *cluster.Client, resources []cluster.Resource) readiness {
	ready, terminating := map[string]bool{}, map[string]types.UID{}
	for _, resource := range resources {
		err := client.Each(ctx, resource, func(u *unstructured.Unstructured) error {
			if isCompleting(u) {
				return nil
			}
			name := strings.ToLower(u.GetKind()) + " " + path.Join(u.GetNamespace(), u.GetName())
			if u.GetDeletionTimestamp() != nil {
				terminating[name] = u.GetUID()
			}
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
	return readiness{ready: ready, terminating: terminating}
}

// isCompleting reports whether an object is a pod, such as a Job's, that is unready because it has finished its work.
// The phase Succeeded would come too late, because the kubelet sets it only after it has stopped any sidecars.
func isCompleting(u *unstructured.Unstructured) bool {
	var pod corev1.Pod
	if u.GetKind() != "Pod" || runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &pod) != nil {
		return false
	}
	hasSucceeded := func(c corev1.ContainerStatus) bool {
		return c.State.Terminated != nil && c.State.Terminated.ExitCode == 0
	}
	isFailing := func(c corev1.ContainerStatus) bool { return !c.Ready && !hasSucceeded(c) }
	containers := pod.Status.ContainerStatuses
	mayComplete := pod.Spec.RestartPolicy != corev1.RestartPolicyAlways && pod.Status.Phase != corev1.PodFailed
	return mayComplete && slices.ContainsFunc(containers, hasSucceeded) && !slices.ContainsFunc(containers, isFailing)
}

// regressionsSince returns a message for each node or pod that was ready in the earlier reading and is now unready.
// Deleted objects do not count, nor do those that were terminating before. A pod that starts to terminate later does
// count, because nothing watches its replacement. If r could not be read, the message is about the API server instead.
func (r readiness) regressionsSince(before readiness) (problems []string) {
	if r.err != nil {
		return []string{fmt.Sprintf("the API server is not responding: %v", r.err)}
	}
	for _, name := range slices.Sorted(maps.Keys(r.ready)) {
		if uid, ok := before.terminating[name]; ok && uid == r.terminating[name] {
			continue
		}
		if !r.ready[name] && before.ready[name] {
			problems = append(problems, name+" is no longer ready")
		}
	}
	return problems
}

// watchProblems returns a channel that receives a message for each new problem until ctx is done. The problems are
// flows that the policies deny, nodes and pods that stop being ready, and agents that do not respond.
func (t *trial) watchProblems(ctx context.Context, before readiness, since time.Time) <-chan string {
	problems := make(chan string)
	report := func(text string) {
		select {
		case problems <- text:
		case <-ctx.Done():
		}
	}
	go func() {
		known := map[string]bool{}
		for {
			for _, problem := range readReadiness(ctx, t.Client, t.watchedResources()).regressionsSince(before) {
				if !known[problem] && ctx.Err() == nil {
					known[problem] = true
					report(problem)
				}
			}
			if !task.Sleep(ctx, readinessPollInterval) {
				return
			}
		}
	}()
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
// problems only if every node received the policies within the first half of the observation time, and every node's
// stored flow records are complete and contain no denial by the policies.
func (t *trial) newMissedProblemCheck(ctx context.Context, plan trialPlan) func() []string {
	if time.Now().After(plan.deliverBy) {
		return func() []string {
			return []string{"applying the policies left too little time to observe them: increase --confirm"}
		}
	}
	lagging := make(chan []string, 1)
	go func() { lagging <- t.awaitDelivery(ctx, time.Until(plan.deliverBy)) }()
	return func() []string {
		if nodes := <-lagging; len(nodes) > 0 {
			return []string{"these nodes did not report the policies in time, so their effect there is unknown: " + strings.Join(nodes, ", ")}
		}
		agents, err := t.Agents(ctx)
		if err != nil {
			return []string{fmt.Sprintf("cannot observe denied flows: %v", err)}
		}
		records, failed := t.AllRecords(ctx, agents, flow.Query{Since: plan.start, Filter: flow.Filter{Verdict: flow.Denied}})
		return recordedProblems(t.trialNames(), records, agents, failed)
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
