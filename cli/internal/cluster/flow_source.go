package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/frontend"
)

// The labels of the CLI's temporary pods. Package connectivity sets testRoleLabel.
const (
	NodeTaskLabel = "kith.network/node-task"
	testRoleLabel = "kith.network/side"
)

// FlowSource selects recorded connections.
type FlowSource struct {
	File string // if set, the only source
	// Only is FromHistory or FromAgents. If it is empty, Read uses each of the two that the user may read.
	Only  Source
	Since time.Duration // maximum age of a connection; 0 for no limit
	// SinceTime, if not zero, is the time of the oldest record to use. It takes precedence over Since.
	SinceTime time.Time
	// Namespaces limits the connections to those with an end in one of these namespaces, unless it is empty.
	Namespaces []string
	// Pods are the current pods whose connections matter. Coverage is evaluated for their nodes.
	Pods []identity.Pod
	// Frontends and Backends, the cluster's pods, show where the connections to NodePorts lead. They are optional.
	Frontends []frontend.Port
	Backends  []identity.Pod
}

// Start returns the time of the oldest record to use, or zero for no limit.
func (f FlowSource) Start() time.Time {
	if f.SinceTime.IsZero() && f.Since > 0 {
		return time.Now().Add(-f.Since)
	}
	return f.SinceTime
}

// Read returns the connections, including those that they imply, and their coverage. k may be nil if f.File is set.
func (f FlowSource) Read(ctx context.Context, client *Client) (t Traffic, err error) {
	since := f.Start()
	if f.File != "" {
		t, err = f.readFile(since)
	} else {
		t, err = f.readCluster(ctx, client, since)
	}
	t.Records = slices.DeleteFunc(t.Records, involvesTestPod)
	inferDomains(t.Records)
	t.Records = append(t.Records, f.viaOwnNode(t.Records)...)
	t.Records = withImpliedRecords(t.Records)
	return t, err
}

// involvesTestPod reports whether one end of r is a temporary pod of the CLI, such as those of kith install and kith
// test.
func involvesTestPod(r flow.Record) bool {
	return slices.ContainsFunc([]*flow.Owner{r.Source.Owner, r.Destination.Owner}, func(owner *flow.Owner) bool {
		return owner != nil && owner.Labels[NodeTaskLabel]+owner.Labels[testRoleLabel] != ""
	})
}

func (f FlowSource) readCluster(ctx context.Context, client *Client, since time.Time) (Traffic, error) {
	if f.Only == FromAgents {
		return f.readAgents(ctx, client, since)
	}
	stored, historyErr := client.ReadHistory(ctx, HistoryQuery{Namespaces: f.Namespaces, Since: since, Pods: f.Pods})
	switch {
	case historyErr != nil && !errors.Is(historyErr, ErrNoHistory):
		return Traffic{}, historyErr
	case f.Only == FromHistory:
		return stored, ExplainNoHistory(historyErr, nil)
	}
	recent, err := f.readAgents(ctx, client, since)
	switch {
	case apierrors.IsForbidden(err):
		return stored, ExplainNoHistory(historyErr, err)
	case err != nil || historyErr != nil:
		return recent, err
	case !since.IsZero() && !recent.Since.After(since) && len(recent.Gaps) == 0:
		// The agents cover the whole period, and the history's imprecise times would add older connections.
		recent.NamespaceLabels = stored.NamespaceLabels
		recent.Records = MergeRecords(forwardedClients(stored.Records, recent.Records), recent.Records)
		return recent, nil
	}
	return Traffic{
		Records: MergeRecords(stored.Records, recent.Records), Coverage: f.mergeCoverage(stored.Coverage, recent.Coverage), NamespaceLabels: stored.NamespaceLabels,
	}, nil
}

// ExplainNoHistory adds the remedy to an error of ReadHistory. agentsErr, if not nil, is the reason why the agents
// cannot be queried instead.
func ExplainNoHistory(historyErr, agentsErr error) error {
	if !errors.Is(historyErr, ErrNoHistory) {
		return historyErr
	}
	if agentsErr != nil {
		historyErr = fmt.Errorf("%w, and you may not query the agents (%v)", historyErr, agentsErr)
	}
	return fmt.Errorf("%w. Ask the cluster's administrator to set %q in Kith's configuration. "+
		"Each namespace then gets a history when it has pods, which the view role can read", historyErr, HistorySetting)
}

// mergeCoverage returns the coverage of a history together with the agents' recent records. The history decides the
// start of the period, and the agents extend it to the present. The agents' other gaps count only for namespaces whose
// history is not verified.
func (f FlowSource) mergeCoverage(stored, recent Coverage) Coverage {
	c := Coverage{Sources: []Source{FromHistory, FromAgents}, Since: stored.Since, Until: recent.Until}
	unverified := map[string]bool{}
	for _, g := range stored.Gaps {
		if g.unverified {
			unverified[g.Namespace], g.Minor = true, true
			c.Since = latest(c.Since, recent.Since)
		}
		if !g.onlyInHistory {
			c.Gaps = append(c.Gaps, g)
		}
	}
	for _, g := range recent.Gaps {
		hasUnverifiedPod := slices.ContainsFunc(f.Pods, func(p identity.Pod) bool {
			// The pods of a new namespace are younger than the agent, which therefore has all their records.
			isFullyRecorded := g.lateStart && !p.Created.Before(g.Until)
			return p.Node == g.Node && unverified[p.Namespace] && !isFullyRecorded
		})
		switch {
		case hasUnverifiedPod || !g.lateStart && (g.Until.IsZero() || g.Until.After(stored.Until)):
			c.Gaps = append(c.Gaps, g)
		case g.lateStart && g.Until.After(stored.Until):
			// The agent has stored what it recorded before, unless it crashed. The next verification will tell.
			g.Minor, g.Reason = true, "the history is not yet verified for the time before the agent's oldest record"
			c.Gaps = append(c.Gaps, g)
		}
	}
	return c
}

// readFile reads saved records. A file does not state what it covers, so that is estimated from each node's records.
func (f FlowSource) readFile(since time.Time) (Traffic, error) {
	all, err := input.Flows(f.File)
	if err != nil {
		return Traffic{}, err
	}
	all = slices.DeleteFunc(all, func(r flow.Record) bool { return r.Time.Before(since) })
	flow.Sort(all)
	t := Traffic{Coverage: Coverage{Sources: []Source{FromFile}}}
	firstByNode := map[string]time.Time{}
	for r := range flow.Deduplicate(all) {
		if t.Until = r.Time; t.Since.IsZero() {
			t.Since = r.Time
		}
		if r.Verdict == flow.Allowed && firstByNode[r.Node].IsZero() {
			firstByNode[r.Node] = r.Time
		}
	}
	t.Records, t.Gaps = f.selectRecords(all)
	if len(firstByNode) == 0 && !t.Until.IsZero() {
		t.Gaps = append(t.Gaps, Gap{Reason: "the file has only denials, as with flows.export: denied or kith flows --denied; export all records"})
	} else {
		t.Gaps = append(t.Gaps, f.fileGaps(t.Coverage, firstByNode)...)
	}
	return t, nil
}

// maxIdleTime is how long a node with running pods may have no record before a file is assumed to lack some.
const maxIdleTime = 5 * time.Minute

// fileGaps returns a gap for each node whose records in a file begin long after its pods started. The gap is minor if
// the other nodes' records begin at about the same time.
func (f FlowSource) fileGaps(c Coverage, firstByNode map[string]time.Time) (gaps []Gap) {
	for _, node := range f.nodes() {
		first, hasRecords := firstByNode[node]
		if !hasRecords {
			first = c.Until
		}
		if older := f.workloadsOlderThan(node, first.Add(-maxIdleTime)); older != "" {
			gaps = append(gaps, Gap{
				Node: node, Until: first, Minor: first.Sub(c.Since) <= maxIdleTime,
				Reason: fmt.Sprintf("the file has no allowed connection before %s, so those that %s opened earlier may be missing", formatTime(first), older),
			})
		}
	}
	return gaps
}
