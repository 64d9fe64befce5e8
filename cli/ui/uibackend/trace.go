package uibackend

import (
	"context"
	"fmt"

	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/cli/whycmd"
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
	if r.Verdict != why.Blocked && !r.FamiliesDiffer() {
		return out, nil
	}
	if err := r.Suggest(ctx); err != nil {
		out.Notes = append(out.Notes, fmt.Sprintf("nothing to suggest: %v", err))
	}
	out.SuggestedPolicies = r.YAML
	return out, nil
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
