package status

import (
	"fmt"
	"io"
	"strings"

	"github.com/kithnet/kith/cli/internal/output"
)

// breaksToSpaces replaces line breaks and tabs with spaces, so that a node's text cannot forge a row or a problem.
// output.Sanitize replaces the other control characters.
func breaksToSpaces(text string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune("\n\t\v\f", r) {
			return ' '
		}
		return r
	}, text)
}

// printLine writes exactly one line, whatever the arguments contain.
func printLine(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, breaksToSpaces(fmt.Sprintf(format, args...)))
}

// printRow writes exactly one row for a tabwriter, whatever the cells contain.
func printRow(w io.Writer, cells ...any) {
	for i, cell := range cells {
		cells[i] = breaksToSpaces(fmt.Sprint(cell))
	}
	output.Row(w, cells...)
}
