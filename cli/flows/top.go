package flows

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/policy/flow"
)

// TopSource selects where `kith flows top` reads connections.
type TopSource struct {
	Only cluster.Source // empty for each source that the user may read
	// Namespace is the namespace whose history is read if the user may not read all of them.
	Namespace string
}

const agentsAsSource = "Source: the agents' recent records"

// Top adds the matching connections of the traffic histories and of the agents to v.Totals, and names the sources on
// v.Err. It reports whether every node is currently represented, and whether an empty result is certain.
func (v View) Top(ctx context.Context, client *cluster.Client, source TopSource) (complete bool, err error) {
	if flags := v.agentOnlyFilters(); flags != "" {
		if source.Only == cluster.FromHistory {
			return false, fmt.Errorf("the traffic history cannot be filtered by %s", flags)
		}
		if complete, err = v.ShowCluster(ctx, client); apierrors.IsForbidden(err) {
			err = fmt.Errorf("the traffic history cannot be filtered by %s, and you may not query the agents: %w", flags, err)
		} else if err == nil {
			fmt.Fprintln(v.Err, agentsAsSource)
		}
		return complete, err
	}
	if source.Only == cluster.FromAgents {
		fmt.Fprintln(v.Err, agentsAsSource)
		return v.ShowCluster(ctx, client)
	}
	stored, scope, historyErr := v.readHistory(ctx, client, source.Namespace)
	if historyErr != nil && !errors.Is(historyErr, cluster.ErrNoHistory) {
		return false, historyErr
	}
	var agentsErr error
	if source.Only == "" {
		_, agentsErr = client.QueryableAgents(ctx)
	}
	useAgents := source.Only == "" && !apierrors.IsForbidden(agentsErr)
	switch missing := v.filter.missingNames(); {
	case missing != nil && !useAgents:
		return false, missing
	case historyErr != nil && !useAgents:
		return false, cluster.ExplainNoHistory(historyErr, agentsErr)
	case historyErr != nil:
		fmt.Fprintln(v.Err, agentsAsSource)
		return v.ShowCluster(ctx, client)
	}
	unread := v.restoreServicePorts(ctx, client, stored.Records)
	stored.Records = slices.DeleteFunc(stored.Records, func(r flow.Record) bool { return !v.filter.matches(r) })
	complete = !slices.ContainsFunc(stored.Gaps, func(g cluster.Gap) bool { return !g.From.IsZero() && g.Until.IsZero() })
	var recent []flow.Record
	if useAgents {
		collector := v
		collector.collect = func(r flow.Record) { recent = append(recent, r) }
		if complete, err = collector.ShowCluster(ctx, client); err != nil {
			return false, err
		}
		// Drop the history's entries that were last recorded before --since. Such an entry may have been used later,
		// but the agents' records show that with exact times.
		stored.Records = slices.DeleteFunc(stored.Records, func(r flow.Record) bool { return r.Time.Before(v.Query.Since) })
		stored.Until = time.Now()
		stored.Sources = append(stored.Sources, cluster.FromAgents)
	}
	records := cluster.MergeRecords(stored.Records, recent)
	v.addTotals(records, scope, stored.Coverage)
	if len(unread) > 0 {
		fmt.Fprintf(v.Err, "warning: in the history, --port matches only the pods' ports of Services that could not be read: %s\n", output.Abbreviate(unread))
		complete = complete && slices.ContainsFunc(records, isConnection)
	}
	return complete, nil
}

func (v View) addTotals(records []flow.Record, scope string, c cluster.Coverage) {
	for _, r := range records {
		v.Totals.Add(r)
	}
	lines := c.Lines(cluster.MaxListedGaps)
	if slices.ContainsFunc(records, func(r flow.Record) bool { return r.Time.Before(v.Query.Since) }) {
		lines = append(lines, "The history updates times only every six hours, so older rows may have recurred in this period.")
	}
	if slices.ContainsFunc(records, flow.Record.IsIPv6) {
		lines = append(lines, "The history does not store the IP family, so rows without /IPv6 may include IPv6 connections.")
	}
	if scope != "" {
		lines = append(lines, "Only the history of namespace "+scope+" was read, so verdicts at the other end of a connection are missing.")
	}
	fmt.Fprintln(v.Err, strings.Join(lines, "\n"))
	if !slices.ContainsFunc(records, isConnection) {
		v.reportNoFlows()
	}
}

// agentOnlyFilters names the selected filters that need details which a traffic history omits.
func (v View) agentOnlyFilters() string {
	flags := slices.Clone(v.filter.podFlags)
	for flag, isSet := range map[string]bool{"--node": len(v.Nodes) > 0, "--policy": v.Query.Policy != ""} {
		if isSet {
			flags = append(flags, flag)
		}
	}
	slices.Sort(flags)
	return strings.Join(flags, " or ")
}

// readHistory returns the records of all histories or, if RBAC forbids that, of one namespace. scope is then
// the name of that namespace.
func (v View) readHistory(ctx context.Context, client *cluster.Client, namespace string) (t cluster.Traffic, scope string, err error) {
	q := v.Query
	t, err = client.ReadHistory(ctx, cluster.HistoryQuery{Since: q.Since})
	if apierrors.IsForbidden(err) {
		scope = namespace
		t, err = client.ReadHistory(ctx, cluster.HistoryQuery{Namespaces: []string{namespace}, Since: q.Since})
	}
	if err != nil {
		return t, scope, err
	}
	if q.Namespace != "" && !q.Not {
		matches := flow.Glob(q.Namespace)
		t.Gaps = slices.DeleteFunc(t.Gaps, func(g cluster.Gap) bool { return g.Namespace != "" && !matches(g.Namespace) })
	}
	v.filter.confirm(t.Records)
	return t, scope, nil
}
