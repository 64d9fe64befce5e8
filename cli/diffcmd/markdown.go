package diffcmd

import (
	"fmt"
	"io"
	"strings"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/lintcmd/lintreport"
	"github.com/kithnet/kith/internal/phrase"
)

// markdownBudget limits the bytes of rows and remarks. GitHub allows 65,536 characters in a comment, and the rest is
// for the headings and the counts of omitted lines.
const markdownBudget = 64_000

// maxStillAllowedInRow keeps one row from using up markdownBudget.
const maxStillAllowedInRow = 30

// printMarkdown prints a comment for a pull request. If the rows do not all fit, those that allow traffic have
// priority.
func (r DiffReport) printMarkdown(w io.Writer, all []Change) {
	var footnotes strings.Builder
	if len(r.findings) > 0 {
		fmt.Fprintf(&footnotes, "\n**%s**\n%s", lintreport.NewFindingsHeading(r.findings), lintreport.Markdown(r.findings, markdownBudget/4))
	}
	var omittedFootnotes, omittedRows int
	for _, text := range r.footnotes(all) {
		paragraph := "\n" + output.EscapeMarkdown(text) + "\n"
		if footnotes.Len()+len(paragraph) > markdownBudget/2 {
			omittedFootnotes++
			continue
		}
		footnotes.WriteString(paragraph)
	}
	rows, space := make([]string, len(all)), markdownBudget-footnotes.Len()
	for _, sign := range []string{"+", "-"} {
		for i, c := range all {
			if c.Sign() != sign {
				continue
			}
			if row := r.markdownRow(c); len(row) <= space {
				rows[i] = row
				space -= len(row)
			} else {
				omittedRows++
			}
		}
	}
	fmt.Fprintf(w, "**Network policy changes.** %s\n", r.summary(all))
	if len(all) > 0 {
		head, line := "| | pods | connections | ports | now | before |", "| --- | --- | --- | --- | --- | --- |"
		if r.lineUsage != nil {
			head, line = head+" used |", line+" --- |"
		}
		fmt.Fprintf(w, "\n%s\n%s\n%s", head, line, strings.Join(rows, ""))
	}
	if omittedRows > 0 {
		fmt.Fprintf(w, "\n**Rows omitted for length: %d.** `-o text` prints all of them.\n", omittedRows)
	}
	fmt.Fprint(w, footnotes.String())
	if omittedFootnotes > 0 {
		fmt.Fprintf(w, "\n**Not compared, and omitted for length: %d more.** `-o text` prints all of them.\n", omittedFootnotes)
	}
}

func (r DiffReport) markdownRow(c Change) string {
	var now, before []string
	for _, cause := range c.Causes {
		now, before = append(now, cause.After), append(before, cause.Before)
	}
	ports, kept := c.portText(), phrase.Shorten(c.stillAllowedTexts(), maxStillAllowedInRow, "and %d more, which -o text prints")
	switch {
	case len(kept) > 0 && c.Partial:
		ports += ": " + strings.Join(kept, "; ")
	case len(kept) > 0:
		ports += "; stays allowed: " + strings.Join(kept, "; ")
	}
	cells := []string{strings.Join(c.Subjects, ", "), c.Peer(), ports, strings.Join(now, "; "), strings.Join(before, "; ")}
	if r.lineUsage != nil {
		cells = append(cells, c.Usage())
	}
	for i, cell := range cells {
		cells[i] = output.EscapeMarkdown(cell)
	}
	return fmt.Sprintf("| `%s` | %s |\n", c.Sign(), strings.Join(cells, " | "))
}
