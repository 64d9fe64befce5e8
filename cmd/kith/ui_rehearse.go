package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/cmd/kith/ui"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/least"
	"github.com/kithnet/kith/policy/why"
)

// Rehearse is `kith policy dry-run -f -`.
func (s *shown) Rehearse(ctx context.Context, manifests string) (ui.Rehearsal, error) {
	ranges, err := (&objectFlags{podCIDRs: usualPodCIDRs}).ranges()
	if err != nil {
		return ui.Rehearsal{}, err
	}
	applied, err := manifest.Read(manifest.Source{
		Paths: []string{"-"}, Stdin: strings.NewReader(manifests), StdinName: "policies", Namespace: s.namespace, PodCIDRs: ranges,
	})
	if err != nil {
		return ui.Rehearsal{}, err
	}
	now, records, missing, err := s.remembered(ctx)
	if err != nil {
		return ui.Rehearsal{}, err
	}
	after := applyPolicies(now, applied.Cluster)
	r := rehearse(now, after, records)
	r.Missing = append(missing, r.Missing...)
	out := rehearsalInWords(r)
	out.Notes = append(out.Notes, auditNotes(after)...)
	return out, nil
}

// remembered is the cluster as it is, the connections that its nodes remember, and which nodes do not answer.
func (s *shown) remembered(ctx context.Context) (policy.Cluster, []flow.Record, []string, error) {
	objects, err := s.objects(ctx)
	if err != nil {
		return policy.Cluster{}, nil, nil, err
	}
	found, err := manifest.Read(manifest.Live(objects))
	if err != nil {
		return policy.Cluster{}, nil, nil, err
	}
	records, missing, err := (&seenFlags{}).records(ctx, s.cluster)
	return found.Cluster, records, missing, err
}

// Suggest is `kith policy suggest NS/WORKLOAD`, for the end that decides. What else there is to say is in comments above the policies.
func (s *shown) Suggest(ctx context.Context, workload string, end flow.End) (string, error) {
	now, records, missing, err := s.remembered(ctx)
	if err == nil && len(missing) > 0 {
		err = fmt.Errorf("%s: what its pods do would be denied, and nothing is suggested", strings.Join(missing, "; "))
	}
	if err != nil {
		return "", err
	}
	q := least.Question{Cluster: now, Records: records, Directions: []policy.Direction{policy.Ingress}, Targets: make([]least.Target, 1)}
	q.Targets[0].Namespace, q.Targets[0].Workload, _ = strings.Cut(workload, "/")
	if end == flow.Egress {
		q.Directions[0] = policy.Egress
	}
	result, text, err := suggested(q, "yaml")
	if err != nil {
		return "", err
	}
	var above, out strings.Builder
	explain(&above, result)
	for line := range strings.Lines(above.String()) {
		out.WriteString("# " + line)
	}
	return out.String() + string(text), nil
}

func rehearsalInWords(r rehearsal) ui.Rehearsal {
	out := ui.Rehearsal{Says: r.summary(), Parts: []ui.Part{}}
	add := func(title string, lines []ui.Line) {
		if len(lines) > 0 {
			out.Parts = append(out.Parts, ui.Part{Title: title, Lines: lines})
		}
	}
	add("Would be denied", connectionsInWords(why.Stops, r.Denied))
	add("Would be allowed", connectionsInWords(why.Passes, r.Allowed))
	add("Nobody can tell what becomes of these", connectionsInWords(why.Unclear, r.Unsure))
	var changes []ui.Line
	for _, c := range r.Changes {
		line := ui.Line{Verdict: why.Stops, Says: strings.Join(c.Subjects, ", ") + " " + c.with() + ": " + c.Ports}
		if c.sign() == "+" {
			line.Verdict = why.Passes
		}
		if used := c.used(); used != "" {
			line.Says += " (" + used + ")"
		}
		for _, cause := range c.Causes {
			line.Below = append(line.Below, cause.Direction+": "+cause.Now+"; before: "+cause.Before)
		}
		changes = append(changes, line)
	}
	add("All that would change, used or not", changes)
	for _, text := range r.Missing {
		out.Notes = append(out.Notes, "Not all connections are known: "+text)
	}
	return out
}

func connectionsInWords(v why.Verdict, all []connection) (lines []ui.Line) {
	for _, c := range all {
		var text strings.Builder
		c.print(&text)
		first, rest, _ := strings.Cut(strings.TrimSpace(text.String()), "\n")
		line := ui.Line{Verdict: v, Says: first}
		for below := range strings.Lines(rest) {
			line.Below = append(line.Below, strings.TrimSpace(below))
		}
		lines = append(lines, line)
	}
	return lines
}
