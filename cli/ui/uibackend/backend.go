// Package uibackend supplies the web UI with data, using the same functions as the commands.
package uibackend

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/cli/whycmd"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
	"github.com/kithnet/kith/policy/why"
)

// Backend supplies the web UI with data from a real cluster. It implements ui.Cluster.
type Backend struct {
	*cluster.Client
	Name             string
	DefaultNamespace string         // used for pod names and manifests that specify no namespace
	PodCIDRs         []netip.Prefix // source of placeholder IPs for pods in manifests that have no IP
	IncludeTests     bool           // also show the flows of deleted `kith test` namespaces
	// SelectNamespace makes the page start with DefaultNamespace instead of all namespaces.
	SelectNamespace bool

	noLiveFlows string // why the agents cannot be queried, or empty if they can
	reports     reportCache
}

// Inventory lists pods and policies, or those of DefaultNamespace if the user may not list all.
func (b *Backend) Inventory(ctx context.Context) (ui.Inventory, error) {
	snapshot, err := b.Snapshot(ctx, b.DefaultNamespace)
	if err != nil {
		return ui.Inventory{}, err
	}
	model, err := whycmd.ToWhySnapshot(snapshot)
	if err != nil {
		return ui.Inventory{}, err
	}
	out := buildInventory(b.Name, model)
	out.DefaultNamespace = b.DefaultNamespace
	out.MissingPermissions, out.NoLiveFlows = snapshot.MissingPermissions, b.noLiveFlows
	if b.SelectNamespace || b.noLiveFlows != "" {
		out.Namespace = b.DefaultNamespace
	}
	if !b.IncludeTests {
		out.HiddenWhenEmpty = flows.TestNamespaces
	}
	return out, nil
}

func buildInventory(name string, model why.Snapshot) ui.Inventory {
	out := ui.Inventory{Cluster: name, Pods: []ui.Pod{}, Policies: describePolicies(model.Cluster)}
	for _, n := range model.Cluster.Namespaces {
		out.Namespaces = append(out.Namespaces, n.Name)
	}
	for _, p := range model.Pods {
		pod := ui.Pod{
			Namespace: p.Namespace, Name: p.Name, Workload: flow.InferWorkload(p.Name, p.Labels), Node: p.Node, UnreachableReason: p.UnreachableReason, Ready: p.Ready,
		}
		if stored := history.WorkloadName(p.Name, pod.Workload); stored != pod.Workload {
			pod.HistoryWorkload = stored
		}
		if len(p.Addresses) > 0 {
			pod.Address = p.Addresses[0].String()
		}
		if !p.HostNetwork { // omit hostNetwork pods, which policies treat as their node
			out.Pods = append(out.Pods, pod)
		}
	}
	return out
}

// Mesh returns the status reports of all agents, and the problems found in them.
func (b *Backend) Mesh(ctx context.Context) (ui.Mesh, error) {
	nodes, err := b.reports.get(ctx, func() ([]cluster.NodeStatus, error) { return b.Reports(ctx, cluster.Automatic) })
	if apierrors.IsForbidden(err) {
		return ui.Mesh{UnavailableReason: fmt.Sprintf("you may not read the agents' status (%v).", err)}, nil
	}
	if err != nil {
		return ui.Mesh{}, err
	}
	out := ui.Mesh{Nodes: []ui.Node{}}
	for _, p := range status.New(nodes).Problems {
		out.Problems = append(out.Problems, ui.Problem(p))
		out.ProblemTexts = append(out.ProblemTexts, fmt.Sprintf("%s: %s", output.Abbreviate(p.Nodes), p))
	}
	for _, n := range nodes {
		out.Nodes = append(out.Nodes, ui.Node{Node: n.Node, Error: n.Error, Report: n.Report})
	}
	return out, nil
}

// NodeReport returns one node's full status report, like `kith status --node NODE`.
func (b *Backend) NodeReport(ctx context.Context, node string) (ui.Node, error) {
	nodes, err := b.Reports(ctx, cluster.Full, node)
	if err != nil {
		return ui.Node{}, err
	}
	return ui.Node{Node: node, Error: nodes[0].Error, Report: nodes[0].Report}, nil
}

// maxDeniedRecords is the maximum number of denied flow records that are requested from each node.
const maxDeniedRecords = 1000

// Denied returns the flows that a policy has denied since midnight, like `kith flows --denied --policy NAME`.
func (b *Backend) Denied(ctx context.Context, policy string) (ui.Denials, error) {
	if b.noLiveFlows != "" {
		return ui.Denials{UnavailableReason: "Unknown: the history does not record which policy denied a connection. " + b.noLiveFlows}, nil
	}
	now := time.Now()
	q := flow.Query{
		Since: time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, now.Location()), Last: maxDeniedRecords,
		Filter: flow.Filter{Verdict: flow.Denied, Policy: policy},
	}
	agents, err := b.Agents(ctx)
	if err != nil {
		return ui.Denials{}, err
	}
	all, failed := b.AllRecords(ctx, agents, q)
	out := ui.Denials{Records: []flow.Record{}, NodeErrors: []string{}}
	for _, r := range all {
		// A policy name without a namespace (a ClusterNetworkPolicy) also matches NetworkPolicies of that name in the
		// agents' filter, so check for the exact name.
		if r.Decision != nil && (r.Policy == policy || slices.Contains(r.IsolatedBy, policy)) {
			out.Records = append(out.Records, r)
		}
	}
	for i, err := range failed {
		if err != nil {
			out.NodeErrors = append(out.NodeErrors, fmt.Sprintf("%s is not responding: %v", agents[i].Node, err))
		}
	}
	return out, nil
}

const (
	// initialRecords is the number of past flow records per node that a new stream starts with.
	initialRecords = 500
	// nodePollInterval is how often Follow checks whether nodes have been added or removed.
	nodePollInterval = time.Minute
	// openPollInterval is how often Follow lists the open connections. It is below the page's shortest time range.
	openPollInterval = 4 * time.Minute
)

// Follow streams flow records like `kith flows --follow`, and restarts its streams when the set of nodes changes. It
// also reports the open connections, because a pooled connection may be older than every record.
func (b *Backend) Follow(ctx context.Context, onRecord func(flow.Record), warn func(string)) error {
	if b.noLiveFlows != "" {
		<-ctx.Done()
		return nil
	}
	var mu sync.Mutex
	onRecordLocked := func(r flow.Record) {
		mu.Lock()
		defer mu.Unlock()
		onRecord(r)
	}
	var poller sync.WaitGroup
	defer poller.Wait()
	poller.Go(func() { b.pollOpenConnections(ctx, onRecordLocked) })
	q := flow.Query{Follow: true, Last: initialRecords}
	follower := cluster.Follower{Warn: warn, OnRecord: func(r flow.Record) error {
		q.Last, q.Since = 0, r.Time.Add(1)
		onRecordLocked(r)
		return nil
	}}
	for before := ""; ctx.Err() == nil; {
		agents, err := b.Agents(ctx)
		if err != nil {
			if text := err.Error(); text != before && ctx.Err() == nil {
				warn(text)
				before = text
			}
			task.Sleep(ctx, cluster.RetryInterval)
			continue
		}
		before = ""
		round, end := context.WithCancel(ctx)
		go func() {
			defer end()
			b.awaitNodeChange(round, agents)
		}()
		_ = b.Client.Follow(round, agents, q, follower) // the OnRecord callback never fails
		end()
	}
	return nil
}

// pollOpenConnections passes one record for each pair of workloads, port and direction with an open connection to
// onRecord, until ctx is done. It ignores errors, because the flow streams report the agents that do not respond.
func (b *Backend) pollOpenConnections(ctx context.Context, onRecord func(flow.Record)) {
	for running := true; running; running = task.Sleep(ctx, openPollInterval) {
		traffic, _ := cluster.FlowSource{Only: cluster.FromAgents, SinceTime: time.Now()}.Read(ctx, b.Client)
		seen := map[string]bool{}
		for _, r := range traffic.Records {
			key := fmt.Sprintln(output.EndpointName(r.Source), output.EndpointName(r.Destination), r.Destination.Port, r.Direction)
			if r.Open && r.Protocol != "UDP" && !seen[key] {
				seen[key] = true
				onRecord(r)
			}
		}
	}
}

// awaitNodeChange returns when the set of nodes differs from the nodes in current, or when ctx is done.
func (b *Backend) awaitNodeChange(ctx context.Context, current []cluster.Agent) {
	for task.Sleep(ctx, nodePollInterval) {
		now, err := b.Agents(ctx)
		if err == nil && !slices.EqualFunc(now, current, func(a, b cluster.Agent) bool { return a.Node == b.Node }) {
			return
		}
	}
}
