package uibackend

import (
	"context"
	"strings"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/impact"
	"github.com/kithnet/kith/cmd/kith/internal/suggest"
	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/cmd/kith/ui"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/least"
	"github.com/kithnet/kith/policy/why"
)

// Rehearse evaluates the policies in manifests against the recorded flows, like `kith policy dry-run -f -`.
func (ba *Backend) Rehearse(ctx context.Context, manifests string) (ui.Rehearsal, error) {
	source := manifest.Source{
		Paths: []string{"-"}, Stdin: strings.NewReader(manifests), StdinName: "policies", Namespace: ba.DefaultNamespace, PodCIDRs: ba.PodCIDRs,
	}
	r, err := impact.DryRun(ctx, ba.Client, impact.Proposal{Apply: source}, cluster.FlowSource{})
	if err != nil {
		return ui.Rehearsal{}, err
	}
	return describeDryRun(r), nil
}

// Suggest generates policies for one direction of a workload, like `kith policy suggest NS/WORKLOAD`. It returns them
// as YAML, preceded by explanatory notes as YAML comments.
func (ba *Backend) Suggest(ctx context.Context, workload string, end flow.End) (string, error) {
	snapshot, err := ba.Snapshot(ctx)
	if err != nil {
		return "", err
	}
	found, err := manifest.Read(manifest.Live(snapshot.Manifests()))
	if err != nil {
		return "", err
	}
	records, err := suggest.CompleteRecords(ctx, ba.Client, cluster.FlowSource{})
	if err != nil {
		return "", err
	}
	q := least.Question{Cluster: found.Cluster, Records: records, Directions: []policy.Direction{policy.Ingress}, Targets: make([]least.Target, 1)}
	q.Targets[0].Namespace, q.Targets[0].Workload, _ = strings.Cut(workload, "/")
	if end == flow.Egress {
		q.Directions[0] = policy.Egress
	}
	result, text, err := suggest.Generate(q, "yaml")
	if err != nil {
		return "", err
	}
	var out strings.Builder
	suggest.Explain(&out, "# ", result)
	return out.String() + string(text), nil
}

func describeDryRun(r impact.Report) ui.Rehearsal {
	out := ui.Rehearsal{Says: r.Summary(), Parts: []ui.Part{}, Notes: r.Notes}
	add := func(title string, lines []ui.Line) {
		if len(lines) > 0 {
			out.Parts = append(out.Parts, ui.Part{Title: title, Lines: lines})
		}
	}
	add("Would be denied", describeConnections(why.Stops, r.Denied))
	add("Would be allowed", describeConnections(why.Passes, r.Allowed))
	add("Effect unknown", describeConnections(why.Unclear, r.Unknown))
	var changes []ui.Line
	for _, c := range r.Changes {
		line := ui.Line{Verdict: why.Stops, Says: strings.Join(c.Subjects, ", ") + " " + c.Peer() + ": " + c.Ports}
		if c.Sign() == "+" {
			line.Verdict = why.Passes
		}
		if used := c.Usage(); used != "" {
			line.Says += " (" + used + ")"
		}
		for _, cause := range c.Causes {
			line.Below = append(line.Below, cause.String())
		}
		changes = append(changes, line)
	}
	add("All changes, including those without recorded traffic", changes)
	for _, text := range r.Missing {
		out.Notes = append(out.Notes, "Flow records are incomplete: "+text)
	}
	return out
}

func describeConnections(v why.Verdict, all []impact.Connection) (lines []ui.Line) {
	for _, c := range all {
		lines = append(lines, ui.Line{Verdict: v, Says: c.String(), Below: c.Details()})
	}
	return lines
}
