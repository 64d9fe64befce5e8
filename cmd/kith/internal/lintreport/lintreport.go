// Package lintreport prints the findings of package lint as text, Markdown, JSON or SARIF.
//
// Invariant: no name from the input can start a line, or become markup.
package lintreport

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cmd/kith/internal/lint"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/internal/phrase"
)

// commentBudget limits the bytes of findings in Markdown. GitHub allows 65,536 characters in a comment.
const commentBudget = 60_000

// Print writes a report in the given format.
func Print(w io.Writer, r lint.Report, format output.Format) error {
	unknown := ""
	if r.Repository != nil {
		unknown = describeRepository(*r.Repository, r.Unknown)
	} else if len(r.Unknown) > 0 {
		unknown = output.OneLine("Unknown, and not checked: "+strings.Join(r.Unknown, "; ")) + "\n"
	}
	all := slices.Concat(r.Findings, r.Warnings)
	var err error
	switch format {
	case output.JSON, output.YAML:
		err = format.Write(w, r)
	case "sarif":
		err = output.JSON.Write(w, sarif(r))
	case "markdown":
		_, err = fmt.Fprintf(w, "**Network policy lint.** %s\n%s%s", summary(r), Markdown(all, commentBudget), codeBlock(coverage(r)+unknown))
	default:
		_, err = fmt.Fprintf(w, "%s%s\n%s%s", Text(all), summary(r), coverage(r), unknown)
	}
	return err
}

func summary(r lint.Report) string {
	if lacksAllPolicies(r) {
		return failure(r)
	}
	text := "No findings"
	if len(r.Findings) > 0 {
		text = phrase.Count(len(r.Findings), "finding")
	}
	if r.Policies == 1 {
		text += " in 1 policy"
	} else {
		text += fmt.Sprintf(" in %d policies", r.Policies)
	}
	if len(r.Warnings) > 0 {
		text += ", and " + phrase.Count(len(r.Warnings), "warning")
	}
	if r.Silenced > 0 {
		text += fmt.Sprintf(" (%d silenced)", r.Silenced)
	}
	return strings.TrimSpace(failure(r) + " " + text + ".")
}

// Introduction returns the line that precedes the findings of a change.
func Introduction(findings []lint.Finding) string {
	return "This change introduces " + phrase.Count(len(findings), "lint finding") + ":"
}

// Text returns a paragraph for each finding.
func Text(findings []lint.Finding) string {
	var b strings.Builder
	for _, f := range findings {
		b.WriteString(paragraph(f) + "\n")
	}
	return b.String()
}

// Markdown returns as many findings as fit into budget bytes, and counts the rest.
func Markdown(findings []lint.Finding, budget int) string {
	var b strings.Builder
	for i, f := range findings {
		block := codeBlock(paragraph(f))
		if b.Len()+len(block) > budget {
			fmt.Fprintf(&b, "\n**Findings omitted for length: %d.** `-o text` prints all of them.\n", len(findings)-i)
			break
		}
		b.WriteString(block)
	}
	return b.String()
}

// codeBlock returns lines of text inside a fence that they cannot close.
func codeBlock(text string) string {
	if text == "" {
		return ""
	}
	fence := "```"
	for strings.Contains(text, fence) {
		fence += fence
	}
	return "\n" + fence + "text\n" + text + fence + "\n"
}

func paragraph(f lint.Finding) string {
	position := ""
	if f.File != "" {
		position = fmt.Sprintf("%s:%d: ", output.OneLine(f.File), f.Line)
	}
	if f.Code.IsWarning() {
		position += "warning: "
	}
	return fmt.Sprintf("%s%s: %s", position, f.Code, body(f))
}

// body returns the evidence and the fix.
func body(f lint.Finding) string {
	var b strings.Builder
	b.WriteString(output.OneLine(f.Object.String()+" "+f.Message) + "\n")
	if len(f.Alternatives) > 0 {
		fmt.Fprintf(&b, "  Only in: %s\n", output.OneLine(phrase.ListWithOthers(f.Alternatives, maxAlternatives)))
	}
	label := "Fix"
	for _, e := range f.Edits {
		target := e.Field
		if e.Object != f.Object {
			target += " of " + e.Object.String()
		}
		if e.File != "" && e.Location != f.Location {
			target += fmt.Sprintf(" (%s:%d)", e.File, e.Line)
		}
		action, value := "create this policy", snippet(e.Value, 2)
		switch e.Op {
		case lint.Add:
			action, value = "add to "+target, snippet([]any{e.Value}, 2)
		case lint.Replace:
			action, value = "replace "+target+" with", snippet(e.Value, 0)
		}
		fmt.Fprintf(&b, "  %s: %s:\n", label, output.OneLine(action))
		for line := range strings.Lines(value) {
			b.WriteString("    " + line)
		}
		label = "And"
	}
	if f.Advice != "" {
		fmt.Fprintf(&b, "  %s: %s\n", label, output.OneLine(f.Advice))
	}
	return b.String()
}

// snippet returns a value as YAML. The outer levels have a line per entry, and the rest is in flow style.
func snippet(value any, levels int) string {
	var root yaml.Node
	_ = root.Encode(value) // an edit has only maps, lists, strings and numbers
	nodes := []*yaml.Node{&root}
	for range levels {
		var children []*yaml.Node
		for _, n := range nodes {
			children = append(children, n.Content...)
		}
		nodes = children
	}
	for _, n := range nodes {
		n.Style |= yaml.FlowStyle
	}
	var b strings.Builder
	encoder := yaml.NewEncoder(&b)
	encoder.SetIndent(2)
	_ = encoder.Encode(&root)
	return b.String()
}
