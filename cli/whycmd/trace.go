// Package whycmd follows one connection through a cluster, for `kith why`.
package whycmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/why"
)

// ExplainFailure returns a one-line explanation of why a connection fails, as `kith why` would give it. It returns ""
// if it finds no cause.
func ExplainFailure(ctx context.Context, client *cluster.Client, from, to string) string {
	namespace, _, _ := strings.Cut(from, "/")
	q, err := Parse(from, to, namespace)
	if err != nil {
		return ""
	}
	r, err := Run(ctx, client, q)
	if err != nil {
		return ""
	}
	for _, s := range r.Hops {
		if s.Verdict == why.Blocked {
			return strings.TrimPrefix(s.Node+": "+strings.TrimPrefix(r.Cause, s.Node+": "), ": ")
		}
	}
	return ""
}

// Parse parses the source and destination arguments of `kith why`. namespace is the default for names that do not
// include one.
func Parse(from, to, namespace string) (q why.Query, err error) {
	if q.From, err = why.ParseTarget(from, namespace); err != nil {
		return q, err
	}
	q.To, q.Port, err = why.ParseDestination(to, namespace)
	return q, err
}

// Run plans the path of a connection from the cluster's objects and queries the agents along it.
func Run(ctx context.Context, client *cluster.Client, q why.Query) (Report, error) {
	agents := newAgentClient(ctx, client)
	r, err := run(ctx, agents, q, agents.lookUp)
	if err != nil || !r.plannedPath.IsFromAPIServer() || endsOutside(r.Result) {
		return r, err
	}
	return throughKonnectivity(ctx, q, r)
}

func run(ctx context.Context, agents agentClient, q why.Query, lookUp lookupFunc) (r Report, err error) {
	r.agents = agents
	if r.snapshot, r.plannedPath, err = findPath(ctx, agents.client, q); err != nil {
		return r, err
	}
	if l, needed := r.plannedPath.Lookup(); needed {
		err = r.traceDomain(ctx, q, resolution{Lookup: l}, lookUp)
	} else {
		r.checkPaths(ctx)
		err = r.checkClusterName(ctx, q, lookUp)
	}
	return r, err
}

// checkPaths sets the result by querying the agents, for both IP families at once.
func (r *Report) checkPaths(ctx context.Context) {
	r.otherFamily = nil
	if other, exists := r.plannedPath.OtherFamily(); exists {
		r.otherFamily = &Report{plannedPath: other, agents: r.agents}
	}
	r.inEachFamily(func(r *Report) { r.checkFamily(ctx) })
}

// inEachFamily calls update concurrently for the report of each IP family, and combines their results in r.
func (r *Report) inEachFamily(update func(*Report)) {
	other := r.otherFamily
	if other == nil {
		update(r)
		return
	}
	var group sync.WaitGroup
	group.Go(func() { update(other) })
	update(r)
	group.Wait()
	r.Result = r.WithOtherFamily(other.Result)
}

// entryNodesTimeout is the time after which no third or later receiving node is traced. Each trace may wait for the
// same unresponsive agent.
const entryNodesTimeout = time.Minute

// checkFamily sets the result of one IP family. It traces one receiving node at a time, because all those paths lead to
// the same agents.
func (r *Report) checkFamily(ctx context.Context) {
	entries := slices.Clone(r.plannedPath.ThroughEachNode())
	if len(entries) == 0 {
		r.checkPlannedPath(ctx, maxCheckedDestinationPods)
		return
	}
	var results []why.Result
	deadline := time.Now().Add(entryNodesTimeout)
	for i := 0; i < len(entries) && (i < 2 || time.Now().Before(deadline)); i++ {
		through, maxPods := Report{plannedPath: entries[i], agents: r.agents}, maxCheckedDestinationPods
		if i > 0 {
			maxPods = 2 // the first trace has checked the pods, and a second path shows whether a failure is partial
		}
		through.checkPlannedPath(ctx, maxPods)
		results, entries[i] = append(results, through.Result), through.plannedPath
	}
	result, shown := r.plannedPath.CompareNodes(results)
	r.Result, r.plannedPath = result, entries[shown]
}

// checkPlannedPath sets the result by querying the agents along the planned path and its alternatives.
func (r *Report) checkPlannedPath(ctx context.Context, maxPods int) {
	r.Result, r.plannedPath = r.agents.checkPath(ctx, r.plannedPath)
	if other, exists := r.plannedPath.OtherOwner(); exists && !r.IsTranslatedAsPlanned() {
		if result, path := r.agents.checkPath(ctx, other); result.IsTranslatedAsPlanned() {
			r.Result, r.plannedPath = result, path
		}
	}
	others := r.plannedPath.Alternatives()
	if r.Verdict == why.Blocked {
		others = slices.DeleteFunc(others, why.Trace.IsDenied) // only a path that works would change the result
	}
	if r.Verdict == why.Passes || r.Verdict == why.Blocked && len(others) > 0 {
		r.checkAlternativePaths(ctx, others[:min(len(others), maxPods-1)])
	}
}

// maxCheckedDestinationPods limits how many pods of a destination Service or workload have their paths checked by the
// agents.
const maxCheckedDestinationPods = 8

// checkAlternativePaths checks the paths to the other pods of the destination Service or workload. If one of them has a
// worse result, that result replaces the report's.
func (r *Report) checkAlternativePaths(ctx context.Context, others []why.Trace) {
	results := make([]why.Result, len(others))
	var group errgroup.Group
	group.SetLimit(2) // an agent accepts only a few concurrent requests
	for i := range results {
		group.Go(func() error { results[i], others[i] = r.agents.checkPath(ctx, others[i]); return nil })
	}
	_ = group.Wait() // failures are in the results
	verified := 0
	if r.Verdict == why.Passes {
		verified++
	}
	for i, result := range results {
		if result.Verdict == why.Passes {
			verified++
		} else if r.Verdict != why.Blocked {
			r.Result, r.plannedPath = result, others[i]
		}
	}
	r.OtherPathPasses = r.Verdict == why.Blocked && verified > 0
	r.Families[0].OtherPathPasses = r.OtherPathPasses
	if r.OtherPaths != "" && verified > 0 {
		r.OtherPaths += fmt.Sprintf("; %d checked on the nodes, %d verified", len(results)+1, verified)
	}
}

// RunProbe makes a real connection from the source in each IP family, and adds the outcomes to the report.
func (r *Report) RunProbe(ctx context.Context) {
	r.inEachFamily(func(r *Report) {
		r.Result = r.plannedPath.CompleteWithProbe(r.Result, r.agents.probe(ctx, r.plannedPath))
	})
}

// Report is the result of a trace, as printed by `kith why -o json`.
type Report struct {
	why.Result
	suggestcmd.Repair // set by Suggest
	// Lookup is the result of resolving the domain name at one end of the connection, if there is one.
	Lookup *agentapi.LookupResult `json:"lookup,omitempty"`

	snapshot     cluster.Snapshot
	plannedPath  why.Trace
	agents       agentClient
	blockedQuery *Report // the trace to the name server, if that path is blocked
	otherFamily  *Report // the trace in the second IP family, which Result includes
}

// Suggest sets Repair to the policies that would allow the connection, or its DNS query if that is denied.
func (r *Report) Suggest(ctx context.Context) (err error) {
	if query := r.blockedQuery; query != nil {
		if r.Repair, err = repair(ctx, r.agents.client, query.snapshot, query.plannedPath); len(r.Policies) > 0 {
			r.Hops[0].Notes = append(r.Hops[0].Notes, "the suggestion allows only the query: apply it, and trace the connection again")
		}
		return err
	}
	if r.AtHop == why.HopFirewall && r.Verdict == why.Blocked {
		return errors.New("no NetworkPolicy can override the node firewall: add the client or the port to a NodeFirewall")
	}
	traces := []why.Trace{r.plannedPath}
	if r.otherFamily != nil {
		traces = append(traces, r.otherFamily.plannedPath)
	}
	r.Repair, err = repair(ctx, r.agents.client, r.snapshot, traces...)
	return err
}

// repair returns NetworkPolicies that would allow a connection, which has a trace for each IP family. As a safety
// check, it adds them to the snapshot, parses it again, and verifies that the connection is then allowed.
func repair(ctx context.Context, client *cluster.Client, snapshot cluster.Snapshot, traces ...why.Trace) (none suggestcmd.Repair, err error) {
	var denials []flow.Record
	for _, trace := range traces {
		more, err := trace.Denials()
		if err != nil {
			return none, err
		}
		denials = append(denials, more...)
	}
	if len(denials) == 0 {
		return none, nil
	}
	found, err := suggestcmd.RepairConnection(ctx, client, snapshot, denials)
	if err != nil {
		return none, err
	}
	var added []byte
	encodeErr := encodeList(&added, found.Policies)
	snapshot.NetworkPolicies = slices.Concat(snapshot.NetworkPolicies, []byte("\n"), added)
	repaired, err := ToWhySnapshot(snapshot)
	if err := errors.Join(encodeErr, err); err != nil {
		return none, fmt.Errorf("validate the suggested policies: %w", err)
	}
	for _, trace := range traces {
		if err := trace.CheckAllowed(repaired.Cluster); err != nil {
			return none, err
		}
	}
	return found, nil
}
