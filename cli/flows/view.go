// Package flows prints the agents' flow records, for `kith flows`.
package flows

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// View selects flow records and prints them. Call Resolve before any other method.
type View struct {
	Query  flow.Query // its pod, workload, sources and destinations may be any names
	Labels string     // a label selector for the source or destination
	filter *filter
	Nodes  []string // node names or glob patterns; empty for all nodes
	Format output.Format
	// IncludeTests also shows the flows of deleted `kith test` namespaces.
	IncludeTests bool
	// Totals, if not nil, receives the records instead of Out.
	Totals   *flow.Totals
	Out, Err io.Writer

	collect func(flow.Record) // if not nil, receives the records instead of Totals and Out
}

// Resolve parses the view's names and looks them up.
func (v *View) Resolve(ctx context.Context, r lookup.Resolver) (err error) {
	if v.filter, err = v.newFilter(ctx, r); err != nil {
		return err
	}
	v.filter.warnOfUnreadServices(v.Err)
	return nil
}

// ShowLocal shows the records of the agent on this node. It streams them, because it may run within the agent's memory
// limit.
func (v View) ShowLocal(ctx context.Context, socket string) error {
	found := false
	err := v.streamSelected(func(q flow.Query, onRecord func(flow.Record) error) error {
		return stream.Read(ctx, socket, q, onRecord)
	},
		func(r flow.Record) error {
			found = found || isConnection(r)
			return v.print(r)
		})
	if err == nil && !found && !v.Query.Follow {
		v.reportNoFlows()
	}
	return err
}

// HasLocalRecord reports whether the agent on this node responds with a record of a namespace.
func HasLocalRecord(ctx context.Context, socket, namespace string) (found bool) {
	// Local reports an agent that does not respond.
	_ = stream.Read(ctx, socket, flow.Query{Last: 1, Filter: flow.Filter{Namespace: namespace}}, func(r flow.Record) error {
		found = found || isConnection(r)
		return nil
	})
	return found
}

// streamSelected passes the selected records to onRecord. If agents cannot evaluate the filter, they cannot apply
// --last either, so it then requests the past records separately.
func (v View) streamSelected(read func(flow.Query, func(flow.Record) error) error, onRecord func(flow.Record) error) error {
	q := v.filter.agentQuery
	if !v.filter.isExact && v.Query.Last > 0 {
		var past []flow.Record
		start := time.Now()
		q.Follow = false
		if err := read(q, v.ifSelected(func(r flow.Record) error { past = append(past, r); return nil })); err != nil {
			return err
		}
		flow.Sort(past)
		if v.Query.Follow {
			past = slices.DeleteFunc(past, func(r flow.Record) bool { return !r.Time.Before(start) })
		}
		if err := each(v.Query.Newest(past), onRecord); err != nil || !v.Query.Follow {
			return err
		}
		q.Follow, q.Since = true, start
	}
	return read(q, v.ifSelected(onRecord))
}

func (v View) ifSelected(onRecord func(flow.Record) error) func(flow.Record) error {
	return func(r flow.Record) error {
		if !v.filter.matches(r) {
			return nil
		}
		return onRecord(r)
	}
}

func each(records []flow.Record, onRecord func(flow.Record) error) error {
	for _, r := range records {
		if err := onRecord(r); err != nil {
			return err
		}
	}
	return nil
}

// isConnection reports whether r describes traffic, and not records that were lost.
func isConnection(r flow.Record) bool { return r.Lost == 0 }

func (v View) reportNoFlows() {
	fmt.Fprintln(v.Err, "No matching flows found.")
	v.filter.noteUncheckedNames(v.Err)
}

// NoteFirewallRecords points to --firewall if a query for denied or audited flows leaves out those of a NodeFirewall.
func (v View) NoteFirewallRecords(ctx context.Context, client *cluster.Client) {
	if q := v.Query; q.Firewall || !q.Audit && q.Verdict != flow.Denied || q.Namespace != "" {
		return
	}
	if names, _ := client.Names(ctx, cluster.NodeFirewalls()); len(names) > 0 { // a user who may not list them gets no note
		fmt.Fprintln(v.Err, "note: the records of NodeFirewalls are separate; --firewall shows them")
	}
}

// follow shows the agents' new records until ctx is done.
func (v View) follow(ctx context.Context, client *cluster.Client, agents []cluster.Agent) error {
	if err := v.filter.prepareToFollow(v.Err); err != nil {
		return err
	}
	hidden := v.newHiddenRecordMatcher(ctx, client)
	return v.streamSelected(func(q flow.Query, onRecord func(flow.Record) error) error {
		if q.Follow {
			return client.Follow(ctx, agents, q, cluster.Follower{OnRecord: onRecord, Warn: func(text string) { fmt.Fprintln(v.Err, text) }})
		}
		past, _ := client.AllRecords(ctx, agents, q) // Follow reports the agents that do not respond
		return each(past, onRecord)
	}, func(r flow.Record) error {
		if hidden(r) {
			return nil
		}
		return v.print(r)
	})
}

// readSelected returns the agents' selected records, and each agent's error.
func (v View) readSelected(ctx context.Context, client *cluster.Client, agents []cluster.Agent) (all []flow.Record, failed []error) {
	hidden, q := v.newHiddenRecordMatcher(ctx, client), v.filter.agentQuery
	all, failed = client.AllRecords(ctx, agents, q)
	if q.Last > 0 && slices.ContainsFunc(all, hidden) {
		// Hidden records counted toward --last and may have displaced visible ones, so query again without a limit.
		q.Last = 0
		all, failed = client.AllRecords(ctx, agents, q)
	}
	v.filter.confirm(all)
	all = slices.DeleteFunc(all, func(r flow.Record) bool { return !v.filter.matches(r) })
	if slices.ContainsFunc(all, hidden) {
		all = slices.DeleteFunc(all, hidden)
		fmt.Fprintln(v.Err, "note: flows of deleted 'kith test' namespaces are hidden; --include-tests shows them")
	}
	return all, failed
}

// ShowCluster shows the records of the selected nodes, and reports whether all of them responded.
func (v View) ShowCluster(ctx context.Context, client *cluster.Client) (complete bool, err error) {
	agents, err := client.Agents(ctx)
	if apierrors.IsForbidden(err) && v.collect == nil && v.Totals == nil {
		return false, fmt.Errorf("%w; with access to one namespace, use kith flows top -n NAMESPACE, or see the pods' PolicyDenied Events", err)
	}
	if err != nil {
		return false, err
	}
	if agents, err = v.selectAgents(agents); err != nil {
		return false, err
	}
	if v.Query.Follow {
		return true, v.follow(ctx, client, agents)
	}
	all, failed := v.readSelected(ctx, client, agents)
	complete = errors.Join(failed...) == nil
	v.filter.confirmBySearch(func(q flow.Query) []flow.Record {
		q.Firewall = v.Query.Firewall
		records, _ := client.AllRecords(ctx, agents, q)
		return records
	})
	if ctx.Err() != nil {
		return true, nil
	}
	if err := v.filter.missingNames(); err != nil && complete {
		return false, err
	} else if err != nil {
		fmt.Fprintf(v.Err, "warning: %v\n", err) // the name may be in the records of a node that did not respond
	}
	if err := each(v.Query.Newest(all), v.print); err != nil {
		return false, err
	}
	for i, err := range failed {
		if err != nil {
			fmt.Fprintf(v.Err, "%s is not responding: %v\n", agents[i].Node, err)
		}
	}
	if !slices.ContainsFunc(all, isConnection) && complete && v.collect == nil {
		v.reportNoFlows()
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
		if kind, rest, ok := strings.Cut(name, "/"); ok && names.ParseKind(kind) == names.Node {
			name = rest
		}
		matches, before := flow.Glob(name), len(chosen)
		var known []string
		for _, a := range all {
			known = append(known, a.Node)
			if matches(a.Node) {
				chosen = append(chosen, a)
			}
		}
		if len(chosen) == before {
			return nil, fmt.Errorf("there is no node %s with an agent%s", name, names.DidYouMean(names.Similar(name, known)))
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
	all := t.Top(limit)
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
			output.Row(w, count, sum.Source, sum.Destination, sum.ProtocolText(), sum.Last.Local().Format(time.Stamp), sum.Decision)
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
