// Package trial applies policies that expire unless they are confirmed, for `kith policy apply`.
package trial

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/interrupt"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/config/configvalues"
)

// Options configure a trial.
type Options struct {
	Source   manifest.Source
	Duration time.Duration
	// KeepIfQuiet confirms the policies without a prompt if no problem was observed.
	KeepIfQuiet bool
	In          io.Reader // supplies the user's confirmation; may be nil
	Out, Err    io.Writer
}

// Outcome is the state in which a trial leaves the cluster.
type Outcome int

// The outcomes of a trial.
const (
	Unchanged Outcome = iota // nothing was applied
	// the policies were applied and then undone, or at least one node will stop enforcing them at the expiry time
	Unconfirmed
	Confirmed // the policies are permanent on all nodes
)

// Run applies policies with an expiry time, reports their effects, and makes them permanent if they are confirmed.
func Run(ctx context.Context, client *cluster.Client, o Options) (Outcome, error) {
	settings, settingsErr := client.AgentSettings(ctx)
	o.Source.MaxElements = settings.ElementLimit()
	o.Source.KeepSources, o.Source.NodeFirewalls = true, true
	o.Source.Lint = true
	found, err := manifest.Read(o.Source)
	if err != nil {
		return Unchanged, err
	}
	objects, err := o.policiesToTry(found)
	if err == nil {
		err = o.checkPoliciesCanExpire(objects, settings, settingsErr)
	}
	if err != nil {
		return Unchanged, err
	}
	o.printFindings(ctx, client, found.Lint)
	client = o.withoutDownNodes(ctx, client)
	firewalls, err := o.prepareFirewalls(ctx, client, objects)
	if err != nil {
		return Unchanged, err
	}
	plan, err := planFromNodeClocks(ctx, client, o.Duration)
	if err != nil {
		return Unchanged, err
	}
	t := &trial{Client: client, startedAt: plan.start, expiry: plan.expiry, firstExpiry: plan.firstExpiry, policies: objects, firewalls: firewalls, out: o.Out}
	t.reports = func(ctx context.Context) ([]cluster.NodeStatus, error) {
		return client.ExecReports(ctx, cluster.Automatic)
	}
	if t.readinessWatches, err = newReadinessWatches(ctx, client, t.watchedResources()); err != nil {
		return Unchanged, err
	}
	for _, note := range plan.notes {
		fmt.Fprintln(o.Err, "note: "+note)
	}
	err = t.start(ctx)
	switch {
	case !t.hasApplied():
		return Unchanged, err
	case err != nil:
		return Unconfirmed, err
	}
	return o.awaitConfirmation(ctx, t, confirmation{plan: plan})
}

// withoutDownNodes returns a client that skips the nodes which are down. They carry no traffic that a trial could
// observe, and get the result when they return.
func (o Options) withoutDownNodes(ctx context.Context, client *cluster.Client) *cluster.Client {
	live := *client
	// After an error, no node is skipped. The steps that need the agents report it.
	if live.SkipNodes, _ = client.DownNodes(ctx); len(live.SkipNodes) > 0 {
		fmt.Fprintf(o.Err, "warning: these nodes are down, and get the result untested when they return: %s\n", output.Abbreviate(live.SkipNodes))
	}
	return &live
}

// checkPoliciesCanExpire returns an error if the agents would ignore a policy's expiry time, and so never roll it back.
// settings and err are the result of reading the agents' configuration.
func (o Options) checkPoliciesCanExpire(objects []*trialPolicy, settings configvalues.Values, err error) error {
	i := slices.IndexFunc(objects, func(p *trialPolicy) bool { return p.key.Namespace != "" })
	if i < 0 {
		return nil
	}
	if err != nil {
		fmt.Fprintf(o.Err, "warning: NetworkPolicies do not expire if policy.tenantAudit is false, which was not checked: %v\n", err)
	}
	if settings.IgnoresTenantAudit() {
		return fmt.Errorf("policy %s cannot be rolled back, because policy.tenantAudit is false: use kith policy dry-run, and then kubectl apply", objects[i].key)
	}
	return nil
}

// awaitConfirmation prints the problems observed during the trial, and makes the policies permanent if they are
// confirmed.
func (o Options) awaitConfirmation(ctx context.Context, t *trial, c confirmation) (Outcome, error) {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	c.problems = t.watchProblems(watching, c.plan.start)
	c.keepIfNoProblems = o.KeepIfQuiet
	c.report = func(text string) { fmt.Fprintln(o.Out, text) }
	if o.KeepIfQuiet { // non-interactive: do not read standard input
		c.findMissedProblems = t.newMissedProblemCheck(watching, c.plan)
	} else {
		c.answers = readAnswer(o.In)
		fmt.Fprintf(o.Err, "Keep these policies? Confirm before %s, or they expire at %s. [y/N]\n", formatLocalTime(c.plan.confirmBy), formatLocalTime(c.plan.firstExpiry))
	}
	keep, problems, err := t.wait(ctx, c)
	if err != nil {
		fmt.Fprintf(o.Out, "Cannot confirm: %v\n", err)
		problems++
	}
	if !keep && err == nil && c.wasDeclined(ctx) {
		stop()
		return Unconfirmed, o.undoTrial(ctx, t, c.plan, problems)
	}
	if !keep {
		fmt.Fprintf(o.Out, "Not kept. Problems seen: %d. The policies remain enforced until they expire at %s.\n", problems, formatLocalTime(c.plan.firstExpiry))
		return Unconfirmed, nil
	}
	defer interrupt.Cleanup(ctx, "making the confirmed policies permanent")()
	var lagging []string
	if !o.KeepIfQuiet { // with KeepIfQuiet, findMissedProblems has already checked that all nodes received the policies
		lagging = t.awaitDelivery(ctx, min(deliveryTimeout, time.Until(c.plan.confirmBy)))
	}
	defer t.releaseKept(context.WithoutCancel(ctx))
	// A signal must not leave half of the confirmed policies to expire.
	if err := t.makePermanent(context.WithoutCancel(ctx)); err != nil {
		return Unconfirmed, fmt.Errorf("%w; unconfirmed policies expire at %s, but temporary ones may remain, so run the command again",
			err, formatLocalTime(c.plan.firstExpiry))
	}
	late := append(t.awaitPermanent(ctx, c.plan.firstExpiry), lagging...)
	if len(late) > 0 {
		return Unconfirmed, fmt.Errorf("policies kept, but these nodes did not receive the confirmation in time and will not enforce them until they do: %s", strings.Join(late, ", "))
	}
	if t.firewalls != nil {
		if err := t.firewalls.awaitPermanent(ctx, c.plan.firstExpiry); err != nil {
			return Unconfirmed, fmt.Errorf("policies kept, but %w", err)
		}
	}
	if len(t.SkipNodes) > 0 {
		fmt.Fprintf(o.Out, "Policies kept on all nodes except those that are down: %s.\n", output.Abbreviate(t.SkipNodes))
	} else {
		fmt.Fprintln(o.Out, "Policies kept on all nodes.")
	}
	return Confirmed, nil
}

// undoTrial restores the state before the trial, and waits for the nodes to apply it.
func (o Options) undoTrial(ctx context.Context, t *trial, plan trialPlan, problems int) error {
	fmt.Fprintf(o.Out, "Not kept. Problems seen: %d.\n", problems)
	err := t.undo(ctx)
	if err == nil && t.firewalls != nil {
		err = t.firewalls.awaitUndone(ctx)
	}
	if err == nil {
		if late := t.awaitPermanent(ctx, time.Now().Add(deliveryTimeout)); len(late) > 0 {
			err = fmt.Errorf("these nodes do not report the previous policies yet: %s", strings.Join(late, ", "))
		}
	}
	if err != nil {
		return fmt.Errorf("%w; what remains of the trial expires at %s", err, formatLocalTime(plan.firstExpiry))
	}
	fmt.Fprintln(o.Out, "The previous policies are restored on all nodes.")
	return nil
}

// wait returns whether to keep the objects, the number of problems, and the error of the NodeFirewalls' access check.
func (t *trial) wait(ctx context.Context, c confirmation) (keep bool, problems int, err error) {
	if t.firewalls != nil {
		return t.firewalls.wait(ctx, c)
	}
	keep, problems = c.wait(ctx)
	return keep, problems, nil
}

// formatLocalTime formats at as a time of day in the local time zone.
func formatLocalTime(at time.Time) string { return at.Local().Format("15:04:05") }

// policiesToTry returns the policies of the manifests, sorted by name, followed by the NodeFirewalls.
func (o Options) policiesToTry(found manifest.Manifests) ([]*trialPolicy, error) {
	for _, omission := range found.Omissions {
		fmt.Fprintln(o.Err, "warning: not applied: "+omission)
	}
	if others := len(found.Endpoints) + len(found.HostNetworkEndpoints); others > 0 {
		fmt.Fprintln(o.Err, "note: only policies are applied; other objects in the files are ignored")
	}
	var all []*trialPolicy
	for name, text := range found.Sources {
		o, err := newTrialPolicy(name, text)
		if err != nil {
			return nil, err
		}
		all = append(all, o)
	}
	if len(all)+len(found.NodeFirewalls) == 0 {
		return nil, errors.New("the files contain no policies")
	}
	slices.SortFunc(all, func(a, b *trialPolicy) int { return strings.Compare(a.key.String(), b.key.String()) })
	firewalls, err := firewallPolicies(found.NodeFirewalls)
	return append(all, firewalls...), err
}
