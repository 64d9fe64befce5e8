package uibackend

import (
	"context"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/diffcmd"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/cli/suggestcmd"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/suggest"
	"github.com/kithnet/kith/policy/why"
)

// DryRun evaluates the policies in manifests against the recorded flows, like `kith policy dry-run -f -`.
func (b *Backend) DryRun(ctx context.Context, manifests string) (ui.DryRunResult, error) {
	source := manifest.Source{
		Paths: []string{"-"}, Stdin: strings.NewReader(manifests), StdinName: "policies", Namespace: b.DefaultNamespace, PodCIDRs: b.PodCIDRs,
	}
	r, err := diffcmd.DryRun(ctx, b.Client, diffcmd.PolicyChange{Apply: source, Grouping: diff.ByServer}, cluster.FlowSource{})
	if err != nil {
		return ui.DryRunResult{}, err
	}
	return describeDryRun(r), nil
}

// Suggest generates policies for one direction of a workload, like `kith policy suggest NS/WORKLOAD`. It returns them
// as YAML, preceded by explanatory notes as YAML comments.
func (b *Backend) Suggest(ctx context.Context, workload string, end flow.Direction) (string, error) {
	q := suggest.Request{Directions: []policy.Direction{policy.Ingress}, Targets: make([]suggest.Target, 1)}
	q.Targets[0].Namespace, q.Targets[0].Workload, _ = strings.Cut(workload, "/")
	in, err := suggestcmd.ReadCluster(ctx, b.Client, cluster.FlowSource{Namespaces: []string{q.Targets[0].Namespace}})
	if err == nil {
		err = in.CheckAgents()
	}
	if err != nil {
		return "", err
	}
	if end == flow.Egress {
		q.Directions[0] = policy.Egress
	}
	result, text, err := in.Generate(q, "yaml")
	if err != nil {
		return "", err
	}
	var out strings.Builder
	in.PrintSummary(&out, "# ", result)
	return out.String() + string(text), nil
}

func describeDryRun(r diffcmd.DryRunReport) ui.DryRunResult {
	out := ui.DryRunResult{Summary: r.Summary(), Sections: []ui.Section{}, Notes: r.Notes}
	add := func(title string, lines []ui.Line) {
		if len(lines) > 0 {
			out.Sections = append(out.Sections, ui.Section{Title: title, Lines: lines})
		}
	}
	add("Would be denied", describeConnections(why.Blocked, r.DeniedConnections))
	add("Would be allowed", describeConnections(why.Passes, r.AllowedConnections))
	add("Effect unknown", describeConnections(why.Unclear, r.UnknownConnections))
	var warnings, unused, changes []ui.Line
	for _, w := range r.Warnings {
		warnings = append(warnings, ui.Line{Verdict: why.Unclear, Text: w.Object.String() + " " + w.Message, Details: []string{w.Advice}})
	}
	add("Warnings", warnings)
	for _, rule := range r.UnusedRules {
		unused = append(unused, ui.Line{Verdict: why.Unclear, Text: rule.String()})
	}
	add("Rules that no recorded connection used", unused)
	for _, c := range r.Changes {
		line := ui.Line{Verdict: why.Blocked, Text: strings.Join(c.Subjects, ", ") + " " + c.Peer() + ": " + c.Ports}
		if c.Sign() == "+" {
			line.Verdict = why.Passes
		}
		if used := c.Usage(); used != "" {
			line.Text += " (" + used + ")"
		}
		for _, cause := range c.Causes {
			line.Details = append(line.Details, cause.String())
		}
		changes = append(changes, line)
	}
	if len(changes) > 0 {
		// A change with recorded traffic stays in the list, because it may cover more pods and ports than the records.
		hasUnrecordedChange := slices.ContainsFunc(r.Changes, func(c diffcmd.Change) bool { return c.Count == nil || *c.Count == 0 })
		repeatsResults := len(r.DeniedConnections)+len(r.AllowedConnections) > 0 && !hasUnrecordedChange
		out.Sections = append(out.Sections, ui.Section{
			Title: "All changes, including those without recorded traffic", Lines: changes, Collapsed: repeatsResults,
		})
	}
	out.Notes = slices.Concat(out.Notes, r.Coverage.Lines(cluster.MaxListedGaps), cluster.UncheckedLines(r.MissingPermissions))
	return out
}

func describeConnections(v why.Verdict, all []diffcmd.Connection) (lines []ui.Line) {
	for _, c := range all {
		lines = append(lines, ui.Line{Verdict: v, Text: c.String(), Details: c.Details()})
	}
	return lines
}
