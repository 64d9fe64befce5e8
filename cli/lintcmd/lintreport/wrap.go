package lintreport

import (
	"strings"

	"github.com/kithnet/kith/internal/phrase"
)

// lineWidth does not follow the terminal, so that a report is the same in a log and in a pull request.
const lineWidth = 120

// wrap breaks a text at spaces into lines of at most width bytes, and indents all but the first. No line starts with
// "::", which GitHub Actions would run as a workflow command even after an indentation.
func wrap(text, indent string, width int) string {
	var b strings.Builder
	words := strings.Split(phrase.OneLine(text), " ")
	line := words[0]
	for _, word := range words[1:] {
		visible := strings.TrimSpace(word)
		canStartLine := visible != "" && !strings.HasPrefix(visible, "::")
		if len(line)+1+len(word) > width && canStartLine && strings.TrimSpace(line) != "" {
			b.WriteString(line + "\n")
			line = indent + word
		} else {
			line += " " + word
		}
	}
	return b.String() + line + "\n"
}
