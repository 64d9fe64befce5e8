package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	authorizationv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

// nodeTraffic is one agent's response to a query for its records and their coverage.
type nodeTraffic struct {
	Agent
	records  []flow.Record
	coverage *flow.Coverage // nil after an error
	err      error
}

// QueryableAgents is like Agents, but also fails with a "forbidden" error if the user may not exec into the agents.
func (c *Client) QueryableAgents(ctx context.Context) ([]Agent, error) {
	agents, err := c.Agents(ctx)
	if err != nil {
		return nil, err
	}
	exec := authorizationv1.ResourceAttributes{Namespace: c.Namespace, Verb: "create", Resource: "pods", Subresource: "exec"}
	if i := slices.IndexFunc(agents, func(a Agent) bool { return a.Pod != nil }); i >= 0 {
		exec.Name = agents[i].Pod.Name
	}
	review := &authorizationv1.SelfSubjectAccessReview{Spec: authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: &exec}}
	// A failed access review is ignored, because each query reports its own error later.
	if review, err = c.API.AuthorizationV1().SelfSubjectAccessReviews().Create(ctx, review, metav1.CreateOptions{}); err == nil && !review.Status.Allowed {
		r := NewResource("", "pods/exec").In(c.Namespace)
		return nil, RequestError("create", r, apierrors.NewForbidden(r.GroupResource(), exec.Name, nil))
	}
	return agents, nil
}

// readAgents returns the records that the agents retain, and their open connections.
func (f FlowSource) readAgents(ctx context.Context, client *Client, since time.Time) (Traffic, error) {
	agents, err := client.QueryableAgents(ctx)
	if err != nil {
		return Traffic{}, err
	}
	now, nodes := time.Now(), make([]nodeTraffic, len(agents))
	var group errgroup.Group
	group.SetLimit(Concurrency)
	for i, a := range agents {
		group.Go(func() error {
			nodes[i] = client.queryWithCoverage(ctx, a, f.agentQuery(since))
			return nil
		})
	}
	_ = group.Wait() // the goroutines always return nil
	return f.agentTraffic(nodes, since, now), ctx.Err()
}

// agentQuery returns the query for every node. No node can be skipped, because any may have run a pod of the namespaces.
// A filter names only one namespace, and changes neither the coverage nor the loss records.
func (f FlowSource) agentQuery(since time.Time) flow.Query {
	q := flow.Query{Since: since, Coverage: true}
	if len(f.Namespaces) == 1 {
		q.Namespace = f.Namespaces[0]
	}
	return q
}

// queryWithCoverage queries one agent.
func (c *Client) queryWithCoverage(ctx context.Context, a Agent, q flow.Query) nodeTraffic {
	n := nodeTraffic{Agent: a}
	n.err = c.StreamRecords(ctx, a, q, func(r flow.Record) error {
		if r.Coverage != nil {
			n.coverage = r.Coverage
		} else {
			n.records = append(n.records, r)
		}
		return nil
	})
	return n
}

// agentTraffic combines the agents' responses. The covered period begins at the time from which every agent has
// complete records.
func (f FlowSource) agentTraffic(nodes []nodeTraffic, since, now time.Time) Traffic {
	t := Traffic{Coverage: Coverage{Sources: []Source{FromAgents}, Since: since, Until: now}}
	var all []flow.Record
	responded, earliest := map[string]bool{}, now
	for _, n := range nodes {
		all, responded[n.Node] = append(all, n.records...), n.err == nil
		if gap, found := f.nodeGap(n, since); found {
			t.Gaps = append(t.Gaps, gap)
		}
		start := n.start(now)
		if n.err == nil && start.Before(earliest) {
			earliest = start
		}
		if n.err == nil && !n.hasRecordsSinceJoining() {
			t.Since = latest(t.Since, start)
		}
	}
	t.Since = latest(t.Since, earliest)
	all = slices.DeleteFunc(all, func(r flow.Record) bool { return r.FromNotice && responded[r.Node] })
	flow.Sort(all)
	records, losses := f.selectRecords(all)
	t.Records, t.Gaps = records, append(t.Gaps, losses...)
	return t
}

// start returns the time from which the node's records are complete.
func (n nodeTraffic) start(now time.Time) time.Time {
	if n.coverage != nil {
		return n.coverage.Since
	}
	return now
}

// maxJoinDelay is the time after a Node's creation within which an agent is assumed to be the node's first.
const maxJoinDelay = 2 * time.Minute

// hasRecordsSinceJoining reports whether the node's records go back to when it joined the cluster. Such a node had no
// earlier pods, so it does not shorten the covered period, even if an autoscaler has just added it.
func (n nodeTraffic) hasRecordsSinceJoining() bool {
	return n.coverage != nil && !n.coverage.Evicted && n.Object != nil && n.coverage.Since.Sub(n.Object.CreationTimestamp.Time) < maxJoinDelay
}

// nodeGap returns the reason why a node's records may lack connections that f.Pods made after since.
//
// Pods that started before --since, or before a file's records, do not change the exit code. Lost denials count only in
// a dry run that allows more. In a file, a node has a gap if its records begin five minutes after both its pods and the
// rest of the file. In a history, a workload whose pods are all older than the history is a gap, unless the command
// covers the whole cluster or calls Coverage.IgnoreStartupGaps.
func (f FlowSource) nodeGap(n nodeTraffic, since time.Time) (gap Gap, found bool) {
	gap.Node = n.Node
	switch {
	case n.err != nil:
		// An unresponsive node is a gap even if it runs none of f.Pods. It may have the only records of a finished Job.
		gap.Unresponsive, gap.Reason = true, n.err.Error()
	case !slices.ContainsFunc(f.Pods, func(p identity.Pod) bool { return p.Node == n.Node }):
	case n.coverage == nil:
		gap.Reason = "the agent did not report the period that its records cover"
	case n.coverage.Problem != "":
		gap.Reason = n.coverage.Problem
	case n.coverage.Since.After(since):
		event := "the agent started at"
		if n.coverage.Evicted {
			event = "the agent has overwritten its records up to"
		}
		if older := f.workloadsOlderThan(n.Node, n.coverage.Since); older != "" {
			gap.Until, gap.lateStart = n.coverage.Since, true
			gap.Reason = fmt.Sprintf("%s %s, so earlier connections of %s are missing unless they are still open", event, formatTime(gap.Until), older)
		}
	}
	return gap, gap.Reason != ""
}

// nodes returns the sorted names of the nodes of f.Pods.
func (f FlowSource) nodes() (names []string) {
	for _, p := range f.Pods {
		if p.Node != "" {
			names = append(names, p.Node)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// workloadsOlderThan lists the workloads that have a pod in f.Pods that was created on node before t. It returns "" if
// there are none.
func (f FlowSource) workloadsOlderThan(node string, t time.Time) string {
	var names []string
	for _, p := range f.Pods {
		if p.Node == node && !p.Created.IsZero() && p.Created.Before(t) {
			names = append(names, output.EndpointName(flow.Endpoint{Owner: &flow.Owner{Namespace: p.Namespace, Pod: p.Name, Labels: p.Labels}}))
		}
	}
	slices.Sort(names)
	return output.Abbreviate(slices.Compact(names))
}

// selectRecords returns the records of f.Namespaces that are not stray. It also returns one gap per node, verdict,
// namespace and cause for the records that these namespaces' pods may have lost. It overwrites all.
func (f FlowSource) selectRecords(all []flow.Record) (selected []flow.Record, gaps []Gap) {
	isRelevant := map[string]bool{}
	for _, p := range f.Pods {
		isRelevant[p.Node] = true
	}
	isSelected := func(p flow.Endpoint) bool {
		return len(f.Namespaces) == 0 || p.Owner != nil && slices.Contains(f.Namespaces, p.Namespace)
	}
	var losses []flow.Record
	selected = all[:0]
	for _, r := range all {
		if r.Lost == 0 {
			if r.Stray == "" && (isSelected(r.Source) || isSelected(r.Destination)) {
				selected, isRelevant[r.Node] = append(selected, r), true
			}
			continue
		}
		if i := slices.IndexFunc(losses, func(l flow.Record) bool {
			return l.Node == r.Node && l.Verdict == r.Verdict && l.LossCause == r.LossCause && l.LostInNamespace == r.LostInNamespace
		}); i >= 0 {
			losses[i].Lost, losses[i].Time = losses[i].Lost+r.Lost, r.Time
		} else {
			losses = append(losses, r)
		}
	}
	for _, l := range losses {
		if len(f.Namespaces) == 0 || slices.Contains(f.Namespaces, l.LostInNamespace) || l.LostInNamespace == "" && isRelevant[l.Node] {
			reason := strings.TrimSuffix(fmt.Sprintf("%d records are missing: %s", l.Lost, l.LossCause), ": ")
			gaps = append(gaps, Gap{Namespace: l.LostInNamespace, Node: l.Node, Until: l.Time, Reason: reason, OnlyDenials: l.Verdict == flow.Denied})
		}
	}
	return selected, gaps
}
