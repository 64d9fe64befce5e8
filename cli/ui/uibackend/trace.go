package uibackend

import (
	"context"
	"fmt"

	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/cli/whycmd"
	"github.com/kithnet/kith/policy/why"
)

// Why traces a connection and, if it is blocked, suggests policies that would allow it, like `kith why --suggest`.
func (ba *Backend) Why(ctx context.Context, from, to string) (ui.Way, error) {
	q, err := whycmd.Parse(from, to, ba.DefaultNamespace)
	if err != nil {
		return ui.Way{}, err
	}
	r, err := whycmd.Run(ctx, ba.Client, q)
	if err != nil {
		return ui.Way{}, err
	}
	out := describeTrace(r.Result)
	if r.Verdict != why.Stops && !r.FamiliesDiffer() {
		return out, nil
	}
	if err := r.Suggest(); err != nil {
		out.Notes = append(out.Notes, fmt.Sprintf("nothing to suggest: %v", err))
	}
	out.Suggested, err = suggestcmd.YAML(r.Suggested)
	return out, err
}

func describeTrace(r why.Result) ui.Way {
	out := ui.Way{From: r.From, To: r.To, Verdict: r.Verdict, Says: whycmd.Outcome(r), Stations: []ui.Station{}, Notes: whycmd.FamilyNotes(r)}
	if r.Others != "" {
		out.Notes = append(out.Notes, "This is "+r.Others+".")
	}
	for _, text := range r.Unchecked {
		out.Notes = append(out.Notes, "Not checked: "+text+".")
	}
	for _, record := range r.Seen {
		out.Seen = append(out.Seen, record.String())
	}
	for _, s := range r.Stations {
		out.Stations = append(out.Stations, ui.Station{Kind: s.Kind, Line: ui.Line{Verdict: s.Verdict, Says: whycmd.Summary(s), Below: whycmd.Details(s)}})
		if s.Kernel != nil && s.Kernel.Differs {
			out.Notes = append(out.Notes, whycmd.MismatchWarning(s))
		}
	}
	return out
}
