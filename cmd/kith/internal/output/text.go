package output

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"golang.org/x/term"

	"github.com/kithnet/kith/policy/flow"
)

// FirstLine returns the first non-blank line.
func FirstLine(text []byte) string {
	line, _, _ := strings.Cut(strings.TrimSpace(string(text)), "\n")
	return line
}

// Verdict is a decision's word.
type Verdict bool

func (v Verdict) String() string {
	if v {
		return "allow"
	}
	return "deny"
}

// PartyName is the workload of a pod, or else what the record calls the party.
func PartyName(p flow.Party) string {
	if p.Who == nil || p.Pod == "" {
		return p.String()
	}
	_, workload, _ := strings.Cut(cmp.Or(p.Workload, flow.Workload(p.Pod, p.Labels)), "/")
	return p.Namespace + "/" + cmp.Or(workload, p.Pod)
}

// Abbreviate is the first of many names.
func Abbreviate(names []string) string {
	const most = 12
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d others", strings.Join(names[:most], ", "), len(names)-most)
}

// DefaultWidth is what a table may take where nothing says how wide the screen is.
const DefaultWidth = 100

// Width is how many columns a table may take.
func Width() int {
	if n, err := strconv.Atoi(os.Getenv("COLUMNS")); err == nil && n > 0 {
		return n
	}
	if n, _, err := term.GetSize(int(os.Stdout.Fd())); err == nil && n > 0 {
		return n
	}
	return DefaultWidth
}

// Row writes one table row for a tabwriter.
func Row(w io.Writer, cells ...any) {
	text := make([]string, len(cells))
	for i, c := range cells {
		text[i] = fmt.Sprint(c)
	}
	fmt.Fprintln(w, strings.Join(text, "\t"))
}
