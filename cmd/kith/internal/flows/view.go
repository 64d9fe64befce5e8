// Package flows prints the agents' flow records, for `kith flows`.
package flows

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// View selects flow records and prints them.
type View struct {
	Query  flow.Query
	Nodes  []string // node names or glob patterns; empty for all nodes
	Format output.Format
	// IncludeTests also shows the flows of deleted `kith test` namespaces.
	IncludeTests bool
	// Totals, if not nil, receives the records instead of Out.
	Totals   *flow.Totals
	Out, Err io.Writer

	collect func(flow.Record) // if not nil, receives the records instead of Totals and Out
}

// Local shows the records of the agent on this node.
func (v View) Local(ctx context.Context, socket string) error {
	return stream.Read(ctx, socket, v.Query, v.print)
}

// Cluster shows the records of the selected nodes, and reports whether all of them responded.
func (v View) Cluster(ctx context.Context, k *cluster.Client) (complete bool, err error) {
	agents, err := k.Agents(ctx)
	if err != nil {
		return false, err
	}
	if agents, err = v.selectAgents(agents); err != nil {
		return false, err
	}
	hidden := v.newHiddenRecordMatcher(ctx, k)
	if v.Query.Follow {
		take := func(r flow.Record) error {
			if hidden(r) {
				return nil
			}
			return v.print(r)
		}
		return true, k.Follow(ctx, agents, v.Query, cluster.Follower{OnRecord: take, Warn: func(text string) { fmt.Fprintln(v.Err, text) }})
	}
	all, failed := k.AllRecords(ctx, agents, v.Query)
	if slices.ContainsFunc(all, hidden) {
		// Hidden records counted toward --last and may have displaced visible ones, so query again without a limit.
		if q := v.Query; q.Last > 0 {
			q.Last = 0
			all, failed = k.AllRecords(ctx, agents, q)
		}
		all = slices.DeleteFunc(all, hidden)
		fmt.Fprintln(v.Err, "note: flows of deleted 'kith test' namespaces are hidden; --include-tests shows them")
	}
	if ctx.Err() != nil {
		return true, nil
	}
	for _, r := range v.Query.Newest(all) {
		if err := v.print(r); err != nil {
			return false, err
		}
	}
	complete = true
	for i, err := range failed {
		if err != nil {
			fmt.Fprintf(v.Err, "%s is not responding: %v\n", agents[i].Node, err)
			complete = false
		}
	}
	if len(all) == 0 && complete && v.collect == nil {
		fmt.Fprintln(v.Err, "No matching flows found.")
	}
	return complete, nil
}

// selectAgents returns the agents whose node matches v.Nodes, or all agents if v.Nodes is empty.
func (v View) selectAgents(all []cluster.Agent) ([]cluster.Agent, error) {
	if len(v.Nodes) == 0 {
		return all, nil
	}
	var chosen []cluster.Agent
	for _, name := range v.Nodes {
		matches, before := flow.Glob(name), len(chosen)
		for _, a := range all {
			if matches(a.Node) {
				chosen = append(chosen, a)
			}
		}
		if len(chosen) == before {
			return nil, fmt.Errorf("there is no node %s with an agent", name)
		}
	}
	slices.SortFunc(chosen, func(a, b cluster.Agent) int { return strings.Compare(a.Node, b.Node) })
	return slices.CompactFunc(chosen, func(a, b cluster.Agent) bool { return a.Node == b.Node }), nil
}

func (v View) print(r flow.Record) error {
	if v.collect != nil {
		v.collect(r)
		return nil
	}
	if v.Totals != nil {
		v.Totals.Add(r)
		return nil
	}
	var err error
	switch v.Format {
	case "json":
		err = json.NewEncoder(v.Out).Encode(r)
	case "wide":
		_, err = fmt.Fprintln(v.Out, r.Wide())
	default:
		_, err = fmt.Fprintln(v.Out, r)
	}
	if err != nil {
		return fmt.Errorf("write record: %w", err)
	}
	return nil
}

// PrintTop prints the limit largest totals, or all of them if limit is 0.
func PrintTop(out, notes io.Writer, t *flow.Totals, limit int, format output.Format) error {
	all := t.Most(limit)
	if format == "json" {
		return json.NewEncoder(out).Encode(all)
	}
	if len(all) > 0 {
		w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		output.Row(w, "COUNT", "FROM", "TO", "PROTOCOL", "LAST", "DECISION")
		for _, sum := range all {
			count := fmt.Sprint(sum.Count)
			if sum.AtLeast {
				count += "+"
			}
			output.Row(w, count, sum.Source, sum.Destination, sum.Protocol, sum.Last.Local().Format(time.Stamp), sum.Decision)
		}
		if err := w.Flush(); err != nil {
			return fmt.Errorf("write totals: %w", err)
		}
	}
	if t.Lost > 0 {
		fmt.Fprintf(notes, "%d records are missing. Run 'kith flows' to see the cause.\n", t.Lost)
	}
	return nil
}
