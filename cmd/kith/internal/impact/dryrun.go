package impact

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/flow"
)

// Proposal is a change to the cluster's policies.
type Proposal struct {
	Apply  manifest.Source // policies to apply; none if it has no paths
	Delete []string        // NS/NAME, or the name of a ClusterNetworkPolicy
}

// DryRun evaluates a policy change against recorded flows. It returns warnings in Report.Notes instead of printing
// them, so that both the CLI and the web UI can show them.
func DryRun(ctx context.Context, k *cluster.Client, p Proposal, flows cluster.FlowSource) (Report, error) {
	snapshot, err := k.Snapshot(ctx)
	if err != nil {
		return Report{}, err
	}
	live := manifest.Live(snapshot.Manifests())
	live.PodCIDRs = p.Apply.PodCIDRs
	found, err := manifest.Read(live)
	if err != nil {
		return Report{}, err
	}
	after, notes, err := p.applyTo(found)
	if err != nil {
		return Report{}, err
	}
	records, missing, err := flows.Records(ctx, k)
	if err != nil {
		return Report{}, err
	}
	r := evaluateRecords(found.Cluster, after, records, missing)
	r.Notes = notes
	return r, nil
}

// applyTo returns the cluster after the change, and warnings about it.
func (p Proposal) applyTo(found manifest.Manifests) (after policy.Cluster, notes []string, err error) {
	for _, existing := range found.Cluster.Policies {
		if reason := found.Refused[existing.Key()]; reason != "" {
			notes = append(notes, fmt.Sprintf("%s is not enforced as it is written: %s", existing.Key(), reason))
		}
	}
	after = found.Cluster.AllEnforced()
	for _, name := range p.Delete {
		n := slices.IndexFunc(after.Policies, func(p policy.Policy) bool { return p.Key().String() == name })
		if n < 0 {
			return after, nil, fmt.Errorf("--delete %s: the cluster has no such policy: use NS/NAME, or the name of a ClusterNetworkPolicy", name)
		}
		after.Policies = slices.Delete(after.Policies, n, n+1)
	}
	if len(p.Apply.Paths) == 0 {
		return after.SetAside(time.Now()), notes, nil
	}
	applied, err := manifest.Read(p.Apply)
	if err != nil {
		return after, nil, err
	}
	if len(applied.Ends)+len(applied.Hosts) > 0 {
		notes = append(notes, "only policies are read from the files; pods, namespaces and nodes come from the cluster")
	}
	notes = append(notes, applied.Omissions...)
	after = applyPolicies(after, applied.Cluster)
	return after, append(notes, auditNotes(after)...), nil
}

// applyPolicies returns the cluster as it would be after kubectl apply of the policies in applied. Whether each policy
// is in audit mode is then determined again, because that also depends on the cluster's Namespace objects.
func applyPolicies(to, applied policy.Cluster) policy.Cluster {
	to = to.AllEnforced()
	for _, p := range applied.AllEnforced().Policies {
		to.Policies = slices.DeleteFunc(to.Policies, func(q policy.Policy) bool { return q.Key() == p.Key() })
		to.Policies = append(to.Policies, p)
	}
	return to.SetAside(time.Now())
}

// auditNotes returns a note for each policy that is not enforced, because of audit mode or its enforcement window.
func auditNotes(c policy.Cluster) (notes []string) {
	for _, p := range c.Audited {
		if window := p.Term.Says(time.Now()); window != "" {
			notes = append(notes, p.Key().String()+": "+window+": not currently enforced")
			continue
		}
		notes = append(notes, p.Key().String()+" is in audit mode and is not enforced")
	}
	return notes
}

// Report describes the effect that a policy change would have on recorded connections.
type Report struct {
	Seen    uint64       `json:"seen"` // number of recorded connections
	Since   *time.Time   `json:"since,omitempty"`
	Denied  []Connection `json:"denied"`  // connections that would become denied
	Allowed []Connection `json:"allowed"` // connections that would become allowed
	Changes []Change     `json:"changes"` // all changes, with or without recorded traffic
	Unknown []Connection `json:"unsure,omitempty"`
	Missing []string     `json:"missing,omitempty"` // reasons why the flow records are incomplete
	Notes   []string     `json:"notes,omitempty"`   // warnings about the policies
}

// Connection aggregates the recorded connections between two workloads that use the same port and whose verdict changes
// for the same reasons.
type Connection struct {
	From        string        `json:"from"`
	To          string        `json:"to"`
	Port        uint16        `json:"port,omitempty"`
	Protocol    string        `json:"protocol"`
	Count       uint64        `json:"count"`
	Last        time.Time     `json:"last"`
	Causes      []changeCause `json:"causes,omitempty"`
	Uncertainty string        `json:"doubt,omitempty"`
}

func evaluateRecords(before, after policy.Cluster, records []flow.Record, missing []string) Report {
	r := Report{Denied: []Connection{}, Allowed: []Connection{}, Missing: append(missing, lostRecordNotes(records)...)}
	for _, x := range records {
		if x.Lost == 0 && r.Since == nil {
			r.Since = &x.Time
		}
	}
	seen := diff.Judge(before, after, records)
	for _, s := range seen {
		r.Seen += s.Count
		switch {
		case s.Past:
		case s.Doubt != "":
			r.Unknown = mergeConnection(r.Unknown, s)
		case s.Before && !s.After:
			r.Denied = mergeConnection(r.Denied, s)
		case !s.Before && s.After:
			r.Allowed = mergeConnection(r.Allowed, s)
		}
	}
	result := diff.Between(before, after)
	used := slices.DeleteFunc(seen, func(s *diff.Seen) bool { return s.Past || s.Doubt == "" && s.Before == s.After })
	r.Changes = DiffReport{result: result, lineUsage: result.Uses(used)}.changes()
	for i := range r.Changes {
		r.Changes[i].Incomplete = r.Seen == 0 || len(r.Missing) > 0
	}
	return r
}

// mergeConnection adds s to the entry in all with the same workloads, port and causes, or appends a new entry.
func mergeConnection(all []Connection, s *diff.Seen) []Connection {
	c := Connection{
		From: output.EndpointName(s.Source), To: output.EndpointName(s.Destination), Port: s.Destination.Port, Protocol: s.Protocol,
		Count: s.Count, Last: s.Last, Causes: changeCauses(s.Turns), Uncertainty: s.Doubt,
	}
	for i, known := range all {
		if known.From == c.From && known.To == c.To && known.Port == c.Port && known.Protocol == c.Protocol && known.Uncertainty == c.Uncertainty && slices.Equal(known.Causes, c.Causes) {
			all[i].Count += c.Count
			return all // the entry's Last needs no update, because connections are merged newest first
		}
	}
	return append(all, c)
}

// Print writes the report as text, without its notes.
func (r Report) Print(w io.Writer) {
	for _, some := range []struct {
		title string
		all   []Connection
	}{{"Would be denied:", r.Denied}, {"Would be allowed:", r.Allowed}, {"Effect unknown:", r.Unknown}} {
		if len(some.all) == 0 {
			continue
		}
		fmt.Fprintln(w, some.title)
		for _, c := range some.all {
			fmt.Fprintln(w, "  "+c.String())
			for _, line := range c.Details() {
				fmt.Fprintln(w, "      "+line)
			}
		}
		fmt.Fprintln(w)
	}
	if len(r.Changes) > 0 {
		fmt.Fprintln(w, "All changes, including those without recorded traffic:")
		printChanges(w, r.Changes)
	}
	fmt.Fprintln(w, r.Summary())
	for _, text := range r.Missing {
		fmt.Fprintln(w, "Flow records are incomplete: "+text)
	}
}

// Summary counts the affected connections.
func (r Report) Summary() string {
	if r.Seen == 0 {
		return "No connections were recorded, so usage is unknown."
	}
	return fmt.Sprintf("Connections since %s: %d. Of those, pairs that would be denied: %d, and allowed: %d",
		r.Since.UTC().Format(time.RFC3339), r.Seen, len(r.Denied), len(r.Allowed))
}

func (c Connection) String() string {
	port := c.Protocol
	if c.Port != 0 {
		port = fmt.Sprintf("%d/%s", c.Port, c.Protocol)
	}
	return fmt.Sprintf("%s → %s %s: %s, last at %s", c.From, c.To, port, formatOccurrenceCount(c.Count), c.Last.UTC().Format(time.RFC3339))
}

// Details explains the verdict, one line per cause.
func (c Connection) Details() (lines []string) {
	for _, cause := range c.Causes {
		lines = append(lines, cause.String())
	}
	if c.Uncertainty != "" {
		lines = append(lines, c.Uncertainty)
	}
	return lines
}
