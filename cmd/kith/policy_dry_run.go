package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/flow"
)

// dryRunFlags say what would be applied and deleted, and which connections count.
type dryRunFlags struct {
	objectFlags
	seenFlags
	deleted []string
}

// policyDryRunCommand is `kith policy dry-run`.
func (c console) policyDryRunCommand(cluster *clusterFlags) *cobra.Command {
	f := dryRunFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "dry-run -f FILE|DIR… [--delete POLICY…]",
		Short: "Show what policies would do to the connections that the cluster has seen",
		Long: "Show what would happen to the connections that the nodes remember if policies were applied or deleted: which would be denied,\n" +
			"which denied ones would pass, and what else would change though nobody used it. Nothing is applied.\n" +
			fmt.Sprintf("The exit code is 0 if nothing changes that was used, %d if something does, and %d if nobody can tell.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy dry-run -f policies/                        # as kubectl apply -f policies/ would do",
			"policy dry-run --delete shop/allow-all --since 24h",
			"policy dry-run -f policies/ --flows week.json      # which kith flows --last 0 -o json wrote",
		),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.dryRun(cmd.Context(), &f) },
	}
	f.objectFlags.add(cmd, "text", "json", "yaml")
	f.seenFlags.add(cmd)
	cmd.Flags().StringArrayVar(&f.deleted, "delete", nil, "Without this `policy`: NS/NAME, or the name of a ClusterNetworkPolicy; may be given again")
	return cmd
}

func (c console) dryRun(ctx context.Context, f *dryRunFlags) error {
	if len(f.files)+len(f.deleted) == 0 {
		return errors.New("name the policies to try with -f, or those to try without with --delete")
	}
	if err := f.check(); err != nil {
		return err
	}
	k, err := f.cluster.connect()
	if err != nil {
		return err
	}
	before, after, err := c.versions(ctx, f, k)
	if err != nil {
		return err
	}
	records, missing, err := f.records(ctx, k)
	if err != nil {
		return err
	}
	r := rehearse(before, after, records)
	r.Missing = append(missing, r.Missing...)
	if f.output.structured() {
		err = f.output.write(c.out, r)
	} else {
		err = buffered(c.out, func(w io.Writer) error { r.print(w); return nil })
	}
	if err != nil {
		return err
	}
	if code := r.code(); code != exitReady {
		return exit{code: code}
	}
	return nil
}

// versions are the cluster as it is, and as the change would make it.
func (c console) versions(ctx context.Context, f *dryRunFlags, k *cluster) (before, after policy.Cluster, err error) {
	files := f.objectFlags
	live := files
	live.files = nil
	found, err := live.read(ctx, io.Discard)
	if err != nil {
		return before, after, err
	}
	for _, p := range found.Cluster.Policies {
		if why := found.Refused[p.Key()]; why != "" {
			fmt.Fprintf(c.err, "note: %s is not enforced as it is written: %s\n", p.Key(), why)
		}
	}
	before, after = found.Cluster, found.Cluster.AllEnforced()
	for _, name := range f.deleted {
		n := slices.IndexFunc(after.Policies, func(p policy.Policy) bool { return p.Key().String() == name })
		if n < 0 {
			return before, after, fmt.Errorf("--delete %s: the cluster has no such policy: write NS/NAME, or the name of a ClusterNetworkPolicy", name)
		}
		after.Policies = slices.Delete(after.Policies, n, n+1)
	}
	if files.live() {
		return before, after.SetAside(time.Now()), nil
	}
	// What names no namespace goes to that of the kubeconfig, as with kubectl.
	if files.cluster.overrides.Context.Namespace, err = live.namespace(); err != nil {
		return before, after, err
	}
	applied, err := files.read(ctx, io.Discard)
	if err != nil {
		return before, after, err
	}
	if others := len(applied.Ends) + len(applied.Hosts); others > 0 {
		fmt.Fprintln(c.err, "note: only the policies of the files count: pods, namespaces and nodes are the cluster's")
	}
	after = applyPolicies(after, applied.Cluster)
	for _, note := range auditNotes(after) {
		fmt.Fprintln(c.err, "note: "+note)
	}
	return before, after, nil
}

// applyPolicies returns a cluster after kubectl apply. Whether a policy is in audit mode, the cluster's own Namespace says, too.
func applyPolicies(to, some policy.Cluster) policy.Cluster {
	to = to.AllEnforced()
	for _, p := range some.AllEnforced().Policies {
		to.Policies = slices.DeleteFunc(to.Policies, func(q policy.Policy) bool { return q.Key() == p.Key() })
		to.Policies = append(to.Policies, p)
	}
	return to.SetAside(time.Now())
}

// auditNotes name the policies that decide nothing.
func auditNotes(c policy.Cluster) (notes []string) {
	for _, p := range c.Audited {
		if says := p.Term.Says(time.Now()); says != "" {
			notes = append(notes, p.Key().String()+": "+says+": now it decides nothing")
			continue
		}
		notes = append(notes, p.Key().String()+" is in audit mode, and decides nothing")
	}
	return notes
}

// rehearsal is what a change would do.
type rehearsal struct {
	Seen    uint64       `json:"seen"` // connections
	Since   *time.Time   `json:"since,omitempty"`
	Denied  []connection `json:"denied"`  // that would be
	Allowed []connection `json:"allowed"` // that would be, and are not now
	Changes []change     `json:"changes"` // all, used or not
	Unsure  []connection `json:"unsure,omitempty"`
	Missing []string     `json:"missing,omitempty"` // why nobody knows all connections
}

// connection is all between two workloads at one port that are treated alike.
type connection struct {
	From     string        `json:"from"`
	To       string        `json:"to"`
	Port     uint16        `json:"port,omitempty"`
	Protocol string        `json:"protocol"`
	Count    uint64        `json:"count"`
	Last     time.Time     `json:"last"`
	Causes   []changeCause `json:"causes,omitempty"`
	Doubt    string        `json:"doubt,omitempty"`
}

func rehearse(before, after policy.Cluster, records []flow.Record) rehearsal {
	r := rehearsal{Denied: []connection{}, Allowed: []connection{}}
	for _, x := range records {
		if x.Lost > 0 {
			r.Missing = append(r.Missing, fmt.Sprintf("%s: %d records are missing: %s", x.Node, x.Lost, x.Cause))
		} else if r.Since == nil {
			r.Since = &x.Time
		}
	}
	seen := diff.Judge(before, after, records)
	for _, s := range seen {
		r.Seen += s.Count
		switch {
		case s.Past:
		case s.Doubt != "":
			r.Unsure = add(r.Unsure, s)
		case s.Before && !s.After:
			r.Denied = add(r.Denied, s)
		case !s.Before && s.After:
			r.Allowed = add(r.Allowed, s)
		}
	}
	result := diff.Between(before, after)
	used := slices.DeleteFunc(seen, func(s *diff.Seen) bool { return s.Past || s.Doubt == "" && s.Before == s.After })
	r.Changes = changeReport{result, result.Uses(used)}.changes()
	return r
}

// add adds a connection to those of the same workloads and port.
func add(all []connection, s *diff.Seen) []connection {
	c := connection{
		From: partyName(s.Source), To: partyName(s.Destination), Port: s.Destination.Port, Protocol: s.Protocol,
		Count: s.Count, Last: s.Last, Causes: causes(s.Turns), Doubt: s.Doubt,
	}
	for i, known := range all {
		if known.From == c.From && known.To == c.To && known.Port == c.Port && known.Protocol == c.Protocol && known.Doubt == c.Doubt && slices.Equal(known.Causes, c.Causes) {
			all[i].Count += c.Count
			return all // the newest came first
		}
	}
	return append(all, c)
}

// partyName is the workload of a pod, or else what the record calls the party.
func partyName(p flow.Party) string {
	if p.Who == nil || p.Pod == "" {
		return p.String()
	}
	_, workload, _ := strings.Cut(cmp.Or(p.Workload, flow.Workload(p.Pod, p.Labels)), "/")
	return p.Namespace + "/" + cmp.Or(workload, p.Pod)
}

// code is the exit code: what is known to change counts before what nobody knows.
func (r rehearsal) code() int {
	switch {
	case len(r.Denied)+len(r.Allowed) > 0:
		return exitDifferent
	case len(r.Unsure)+len(r.Missing) > 0 || r.Seen == 0:
		return exitUsage
	}
	return exitReady
}

func (r rehearsal) print(w io.Writer) {
	for _, some := range []struct {
		title string
		all   []connection
	}{{"Would be denied:", r.Denied}, {"Would be allowed:", r.Allowed}, {"Nobody can tell what becomes of these:", r.Unsure}} {
		if len(some.all) == 0 {
			continue
		}
		fmt.Fprintln(w, some.title)
		for _, c := range some.all {
			c.print(w)
		}
		fmt.Fprintln(w)
	}
	if len(r.Changes) > 0 {
		fmt.Fprintln(w, "All that would change, used or not:")
		printChanges(w, r.Changes)
	}
	fmt.Fprintln(w, r.summary())
	for _, text := range r.Missing {
		fmt.Fprintln(w, "Not all connections are known: "+text)
	}
}

func (r rehearsal) summary() string {
	if r.Seen == 0 {
		return "No connection is known: nobody can tell what is used."
	}
	return fmt.Sprintf("Connections since %s: %d. Of those, pairs that would be denied: %d, and allowed: %d",
		r.Since.UTC().Format(time.RFC3339), r.Seen, len(r.Denied), len(r.Allowed))
}

func (c connection) print(w io.Writer) {
	port := c.Protocol
	if c.Port != 0 {
		port = fmt.Sprintf("%d/%s", c.Port, c.Protocol)
	}
	fmt.Fprintf(w, "  %s → %s %s: %s, last at %s\n", c.From, c.To, port, times(c.Count), c.Last.UTC().Format(time.RFC3339))
	for _, cause := range c.Causes {
		fmt.Fprintf(w, "      %s: %s; before: %s\n", cause.Direction, cause.Now, cause.Before)
	}
	if c.Doubt != "" {
		fmt.Fprintln(w, "      "+c.Doubt)
	}
}
