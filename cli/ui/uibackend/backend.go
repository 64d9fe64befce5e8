// Package uibackend supplies the web UI with data, using the same functions as the commands.
package uibackend

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/cli/whycmd"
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
	monitor
}

// Inventory lists pods and policies, or those of DefaultNamespace if the user may not list all.
func (b *Backend) Inventory(ctx context.Context) (ui.Inventory, error) {
	listedAt := time.Now()
	snapshot, err := b.Snapshot(ctx, b.DefaultNamespace)
	if err != nil {
		return ui.Inventory{}, err
	}
	model, err := whycmd.ToWhySnapshot(snapshot)
	if err != nil {
		return ui.Inventory{}, err
	}
	out := buildInventory(b.Name, model)
	out.LabelSets.ListedAt = listedAt
	out.DefaultNamespace, out.IncludeTests = b.DefaultNamespace, b.IncludeTests
	out.MissingPermissions, out.NoLiveFlows = snapshot.MissingPermissions, b.noLiveFlows
	if b.SelectNamespace || b.noLiveFlows != "" {
		out.Namespace = b.DefaultNamespace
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
		if p.IsDeleted {
			pod.Ready, pod.UnreachableReason = false, "is terminating"
		}
		if pod.UnreachableReason == "" {
			out.LabelSets.Add(p.Namespace, p.Name, p.Labels)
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

// ResolveFilter looks up the names in a filter, like `kith flows`.
func (b *Backend) ResolveFilter(ctx context.Context, text, namespace string) []flows.Term {
	return flows.ResolveTerms(ctx, lookup.Resolver{Client: b.Client, Namespace: namespace}, text)
}
