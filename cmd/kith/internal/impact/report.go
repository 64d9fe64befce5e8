package impact

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
)

// DiffReport is what a change of policies changes, for people and programs.
type DiffReport struct {
	Result diff.Result
	uses   []diff.Use // what each line carried; nil: nobody knows
}

// Change is a line of it.
type Change struct {
	Now       string        `json:"now"` // allow or deny
	Subjects  []string      `json:"subjects"`
	Direction string        `json:"direction"`
	Others    []string      `json:"others,omitempty"` // none: each subject itself, through a Service
	Place     string        `json:"place,omitempty"`
	Family    string        `json:"family,omitempty"`
	Ports     string        `json:"ports"`
	Ranges    []portRange   `json:"ranges"`
	Causes    []changeCause `json:"causes"`
	Count     *uint64       `json:"count,omitempty"` // connections, where flows are known
	Last      *time.Time    `json:"last,omitempty"`
}

// portRange is ports of a protocol, or all that have none.
type portRange struct {
	Protocol string `json:"protocol"`
	First    uint16 `json:"first"`
	Last     uint16 `json:"last"`
}

type changeCause struct {
	Direction string `json:"direction"`
	Before    string `json:"before"`
	Now       string `json:"now"`
}

func (c changeCause) String() string { return c.Direction + ": " + c.Now + "; before: " + c.Before }

func (r DiffReport) changes() []Change {
	names := r.Result.Names()
	out := []Change{}
	for i, l := range r.Result.Lines {
		subjects, others := names.Of(l)
		c := Change{
			Now: output.Verdict(l.Allowed).String(), Subjects: subjects, Direction: l.Direction.String(), Others: others,
			Place: placeName(l.Place), Family: l.Family, Ports: diff.PortNames(l.Ports), Causes: causes(l.Turns),
		}
		for _, p := range l.Ports {
			protocol := p.Protocol.String()
			if p.Protocol == 0 {
				protocol = "others"
			}
			c.Ranges = append(c.Ranges, portRange{protocol, p.First, p.Last})
		}
		if r.uses != nil {
			c.Count = &r.uses[i].Count
		}
		if r.uses != nil && !r.uses[i].Last.IsZero() {
			c.Last = &r.uses[i].Last
		}
		out = append(out, c)
	}
	return out
}

func causes(turns []diff.Turn) (out []changeCause) {
	for _, t := range turns {
		out = append(out, changeCause{t.Direction.String(), t.Old.String(), t.New.String()})
	}
	return out
}

// placeName says which pairs of pods and nodes are meant, where that are not those apart from each other.
func placeName(p diff.Place) string {
	return [...]string{"", "own node", "node before the change", "node after the change", "itself"}[p]
}

// Peer says who is at the other end.
func (c Change) Peer() string {
	way := "from "
	if c.Direction == policy.Egress.String() {
		way = "to "
	}
	text := way + strings.Join(c.Others, ", ")
	switch c.Place {
	case "":
	case "itself":
		text = "to itself, through a Service"
	default:
		text = way + "its " + c.Place + ", where that is one of " + strings.Join(c.Others, ", ")
	}
	if c.Family != "" {
		text += " over " + c.Family
	}
	return text
}

// Usage describes the recorded connections that the change affects; empty without flows.
func (c Change) Usage() string {
	switch {
	case c.Count == nil:
		return ""
	case *c.Count == 0:
		return "nobody used it"
	}
	return fmt.Sprintf("used %s, last at %s", times(*c.Count), c.Last.UTC().Format(time.RFC3339))
}

func times(n uint64) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

// Print writes the report.
func (r DiffReport) Print(w io.Writer, format output.Format) error {
	all := r.changes()
	switch {
	case format.Structured():
		return format.Write(w, struct {
			Changes []Change `json:"changes"`
			Gone    []string `json:"gone,omitempty"`
			New     []string `json:"new,omitempty"`
		}{all, r.Result.Gone, r.Result.Fresh})
	case format == "markdown":
		printMarkdown(w, all)
	default:
		printChanges(w, all)
		fmt.Fprintln(w, summary(all))
	}
	for _, some := range []struct {
		when  string
		names []string
	}{{"before", r.Result.Gone}, {"after", r.Result.Fresh}} {
		if len(some.names) > 0 {
			fmt.Fprintf(w, "\nNot compared, as there only %s the change: %s\n", some.when, output.Abbreviate(some.names))
		}
	}
	return nil
}

func summary(all []Change) string {
	opens := 0
	for _, c := range all {
		if c.Now == output.Verdict(true).String() {
			opens++
		}
	}
	if len(all) == 0 {
		return "Nothing changes."
	}
	return fmt.Sprintf("Lines that open something (+): %d, that close something (-): %d", opens, len(all)-opens)
}

// Sign is + for a change that allows traffic and - for one that denies it.
func (c Change) Sign() string {
	if c.Now == output.Verdict(true).String() {
		return "+"
	}
	return "-"
}

// printChanges prints changes below the pods whose policies make them.
func printChanges(w io.Writer, all []Change) {
	before := ""
	for _, c := range all {
		if subjects := strings.Join(c.Subjects, ", "); subjects != before {
			fmt.Fprintln(w, subjects)
			before = subjects
		}
		fmt.Fprintf(w, "  %s %s: %s", c.Sign(), c.Peer(), c.Ports)
		if used := c.Usage(); used != "" {
			fmt.Fprintf(w, " (%s)", used)
		}
		fmt.Fprintln(w)
		for _, cause := range c.Causes {
			fmt.Fprintf(w, "      %s\n", cause)
		}
	}
	if len(all) > 0 {
		fmt.Fprintln(w)
	}
}

// printMarkdown prints a table for a pull request.
func printMarkdown(w io.Writer, all []Change) {
	fmt.Fprintf(w, "**Who reaches whom.** %s\n", summary(all))
	if len(all) == 0 {
		return
	}
	used := all[0].Count != nil
	head, line := "| | pods | connections | ports | now | before |", "| --- | --- | --- | --- | --- | --- |"
	if used {
		head, line = head+" used |", line+" --- |"
	}
	fmt.Fprintf(w, "\n%s\n%s\n", head, line)
	for _, c := range all {
		var now, before []string
		for _, cause := range c.Causes {
			now, before = append(now, cause.Now), append(before, cause.Before)
		}
		cells := []string{"`" + c.Sign() + "`", strings.Join(c.Subjects, ", "), c.Peer(), c.Ports, strings.Join(now, "; "), strings.Join(before, "; ")}
		if used {
			cells = append(cells, cmp.Or(c.Usage(), "-"))
		}
		fmt.Fprintf(w, "| %s |\n", strings.ReplaceAll(strings.Join(cells, " | "), "*", `\*`))
	}
}
