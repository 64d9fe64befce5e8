package output

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"golang.org/x/term"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/flow"
)

// Verdict is a policy decision that prints as "allow" if true and as "deny" if false.
type Verdict bool

func (v Verdict) String() string {
	if v {
		return "allow"
	}
	return "deny"
}

// EndpointName returns NAMESPACE/WORKLOAD if the flow endpoint p is a pod, and p.String() otherwise.
func EndpointName(p flow.Endpoint) string {
	if p.Owner == nil || p.Pod == "" {
		return p.String()
	}
	_, workload, _ := strings.Cut(cmp.Or(p.Workload, flow.InferWorkload(p.Pod, p.Labels)), "/")
	return p.Namespace + "/" + cmp.Or(workload, p.Pod)
}

// Abbreviate joins names with commas. If there are more than twelve, it lists the first twelve and counts the rest.
func Abbreviate(names []string) string {
	const maxNames = 12
	return phrase.ListWithOthers(names, maxNames)
}

// DefaultWidth is the table width in columns if the terminal's width is unknown.
const DefaultWidth = 100

// Width returns the number of columns available for a table, from $COLUMNS or the terminal.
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

// ShellQuote quotes text for a POSIX shell, unless it needs no quotes.
func ShellQuote(text string) string { return quoteUnlessOnly(text, shellSafe) }

// ShellQuotePath is like ShellQuote for a path, which must not be read as a flag.
func ShellQuotePath(path string) string {
	if strings.HasPrefix(path, "-") && path != "-" {
		path = "./" + path
	}
	return quoteUnlessOnly(path, shellSafe+"%+")
}

const shellSafe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-=.,:/@"

func quoteUnlessOnly(text, safe string) string {
	if text != "" && strings.Trim(text, safe) == "" {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
