// Package lintreport prints the findings of package lint as text, Markdown, JSON or SARIF.
//
// Invariant: no name from the input can start a line of its own, or become markup.
package lintreport

import (
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/lint"
)

// commentBudget limits the bytes of findings in Markdown. GitHub allows 65,536 characters in a comment.
const commentBudget = 60_000

// maxPossibleDenials limits that list in text and Markdown.
const maxPossibleDenials = 50

// Print writes a report in the given format.
func Print(w io.Writer, r lint.Report, format output.Format) error {
	details := describePossibleDenials(r.PossibleDenials) + coverage(r)
	if r.Repository != nil {
		details += describeRepository(*r.Repository, r.SkippedChecks)
	} else if len(r.SkippedChecks) > 0 {
		details += wrap("Unknown, and not checked: "+strings.Join(r.SkippedChecks, "; "), "  ", lineWidth)
	}
	all := slices.Concat(r.Findings, r.Warnings)
	var err error
	switch format {
	case output.JSON, output.YAML:
		err = format.Write(w, r)
	case "sarif":
		err = output.JSON.Write(w, sarif(r))
	case "markdown":
		_, err = fmt.Fprintf(w, "**Network policy lint.** %s\n%s%s", summary(r), Markdown(all, commentBudget-len(details)), codeBlock(details))
	default:
		_, err = fmt.Fprintf(w, "%s%s\n%s", Text(all), summary(r), details)
	}
	return err
}

func summary(r lint.Report) string {
	if lacksAllPolicies(r) {
		return failureReason(r)
	}
	unchecked := ""
	if r.UncheckedPolicies > 0 {
		unchecked = fmt.Sprintf(" Lint does not check the policies of other plugins or in audit mode, and the input has %d.", r.UncheckedPolicies)
	}
	if r.Repository != nil && r.Repository.HasUnreadPolicies && failureReason(r) == "" {
		unchecked += " Some policies are turned off, or could not be read or rendered."
	}
	if r.Policies == 0 && len(r.Findings)+len(r.Warnings) == 0 {
		return strings.TrimSpace(failureReason(r) + " No policy was checked." + unchecked)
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
	if len(r.PossibleDenials) > 0 {
		text += ", but " + phrase.Count(len(r.PossibleDenials), "possible denial")
	}
	return strings.TrimSpace(failureReason(r) + " " + text + "." + unchecked)
}

func describePossibleDenials(all []lint.Finding) string {
	if len(all) == 0 {
		return ""
	}
	text := "Denied by the policies that were checked, but not certain, because of what is unknown below:\n"
	for i, f := range all {
		if i == maxPossibleDenials {
			return text + fmt.Sprintf("  and %d more; -o json lists all\n", len(all)-i)
		}
		text += "  " + wrap(possibleDenial(f), "    ", lineWidth-2)
	}
	return text
}

func possibleDenial(f lint.Finding) string {
	text := position(f) + f.Object.String() + " " + f.Message
	if len(f.Alternatives) > 0 {
		text += "; only in " + phrase.ListWithOthers(f.Alternatives, maxAlternatives)
	}
	return text
}

// NewFindingsHeading returns the line that precedes the findings of a change.
func NewFindingsHeading(findings []lint.Finding) string {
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

func position(f lint.Finding) string {
	if f.File == "" {
		return ""
	}
	return fmt.Sprintf("%s:%d: ", f.File, f.Line)
}

func paragraph(f lint.Finding) string {
	prefix := position(f)
	if f.Code.IsWarning() {
		prefix += "warning: "
	}
	return body(f, fmt.Sprintf("%s%s: ", prefix, f.Code), lineWidth)
}

// body returns the evidence after a prefix, and then the fix. It wraps the prose at a width.
func body(f lint.Finding, prefix string, width int) string {
	var b strings.Builder
	b.WriteString(wrap(prefix+f.Object.String()+" "+f.Message, "  ", width))
	item := func(label, text string) { b.WriteString(wrap("  "+label+": "+text, "       ", width)) }
	if len(f.Alternatives) > 0 {
		item("Only in", phrase.ListWithOthers(f.Alternatives, maxAlternatives))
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
		action, value := "create this policy"+describeTargetDirectory(e), snippet(e.Value, 2)
		switch e.Op {
		case lint.Add:
			action, value = "add to "+target, snippet([]any{e.Value}, 2)
		case lint.Replace:
			action, value = "replace "+target+" with", snippet(e.Value, 0)
		}
		if e.Op != lint.Create && e.Directory != "" {
			action = "in a patch in " + directoryName(e.Directory) + ", " + action
		}
		item(label, action+":")
		for line := range strings.Lines(value) {
			b.WriteString("    " + line)
		}
		label = "And"
	}
	if f.Advice != "" {
		item(label, f.Advice)
	}
	return b.String()
}

// describeTargetDirectory says where a new policy belongs. Elsewhere, it would isolate pods that are open.
func describeTargetDirectory(e lint.Edit) string {
	if e.IsolatedBy == nil {
		return ""
	}
	together := ", and apply it only together with NetworkPolicy " + e.IsolatedBy.Name
	switch {
	case e.Directory == "":
		return together
	case path.Base(e.Directory) == "templates":
		return " in " + e.Directory + ", under the same conditions as NetworkPolicy " + e.IsolatedBy.Name
	}
	return " in " + directoryName(e.Directory) + together
}

func directoryName(dir string) string {
	if dir == "." {
		return "the current directory"
	}
	return dir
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
