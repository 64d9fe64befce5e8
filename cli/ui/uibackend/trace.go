package uibackend

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/cli/whycmd"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/why"
)

// Trace traces a connection and, if it is blocked, suggests policies that would allow it, like `kith why --suggest`.
func (b *Backend) Trace(ctx context.Context, from, to string) (ui.Trace, error) {
	q, err := whycmd.Parse(from, to, b.DefaultNamespace)
	if err != nil {
		return ui.Trace{}, err
	}
	r, err := whycmd.Run(ctx, b.Client, q)
	if err != nil {
		return ui.Trace{}, err
	}
	out := describeTrace(r.Result)
	if isAtEnd := r.AtHop == why.HopSource || r.AtHop == why.HopDestination; isAtEnd && r.Verdict == why.Blocked && r.Protocol == "" {
		out.NoPathReason = r.Cause
	}
	if r.Verdict != why.Blocked && !r.FamiliesDiffer() {
		return out, nil
	}
	if err := r.Suggest(ctx); err != nil {
		out.Notes = append(out.Notes, fmt.Sprintf("nothing to suggest: %v", err))
	}
	out.SuggestedPolicies = r.YAML
	return out, nil
}

// Repair returns the policies that would allow the connection of a recorded denial. It needs no running pod, because
// the record has the labels of both ends.
func (b *Backend) Repair(ctx context.Context, denial flow.Record) (string, error) {
	snapshot, err := b.Snapshot(ctx, b.DefaultNamespace)
	if err != nil {
		return "", err
	}
	model, err := whycmd.ToWhySnapshot(snapshot)
	if err != nil {
		return "", err
	}
	denials, err := currentDenials(model.Cluster, denial)
	if err != nil {
		return "", err
	}
	repair, err := suggestcmd.RepairConnection(ctx, b.Client, snapshot, denials)
	return repair.YAML, err
}

// currentDenials returns a copy of r for each direction in which the policies of c deny its connection.
func currentDenials(c policy.Cluster, r flow.Record) (denials []flow.Record, err error) {
	c.Pods = nil // other pods may have the IPs by now
	for _, end := range []flow.Endpoint{r.Source, r.Destination} {
		if end.QualifiedPodName() != "" {
			c.Pods = append(c.Pods, identity.Pod{Namespace: end.Namespace, Name: end.Pod, Labels: end.Labels, Node: end.Node, Addresses: []netip.Addr{end.Address}})
		}
	}
	verdict := policy.Decide(c, policy.Flow{
		Source: r.Source.Address, Destination: r.Destination.Address, Protocol: identity.Protocol(flow.ProtocolNumber(r.Protocol)), Port: r.Destination.Port, Hairpin: true,
	})
	for _, d := range []policy.Decision{verdict.Egress, verdict.Ingress} {
		if !d.Allowed && d.Tier == policy.Admin.String() {
			return nil, fmt.Errorf("%s policy %s denies it, which a NetworkPolicy cannot override: change its rule %d", d.Tier, d.Policy, d.Rule)
		}
		if r.Direction = flow.Direction(d.Direction.String()); !d.Allowed {
			denials = append(denials, r)
		}
	}
	if len(denials) == 0 {
		return nil, errors.New("the policies that you may read allow it now")
	}
	return denials, nil
}

func describeTrace(r why.Result) ui.Trace {
	out := ui.Trace{From: r.From, To: r.To, Verdict: r.Verdict, Summary: whycmd.Outcome(r), Hops: []ui.Hop{}, Notes: whycmd.FamilyNotes(r)}
	if r.OtherPaths != "" {
		out.Notes = append(out.Notes, "This is "+r.OtherPaths+".")
	}
	for _, text := range r.MissingPermissions {
		out.Notes = append(out.Notes, "Not checked: "+text+".")
	}
	for _, record := range r.RecentFlows {
		out.RecentRecords = append(out.RecentRecords, record.String())
	}
	for _, hop := range r.Hops {
		out.Hops = append(out.Hops, ui.Hop{Kind: hop.Kind, Line: ui.Line{Verdict: hop.Verdict, Text: whycmd.Summary(hop), Details: whycmd.Details(hop)}})
		if hop.Kernel != nil && hop.Kernel.Differs {
			out.Notes = append(out.Notes, whycmd.MismatchWarning(hop))
		}
	}
	return out
}
