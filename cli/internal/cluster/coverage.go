package cluster

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/flow"
)

// Traffic is a set of recorded connections, and what is known about its completeness.
type Traffic struct {
	Records []flow.Record // sorted by time
	Coverage
	// NamespaceLabels has the labels that the traffic histories stored for the records' namespaces, by name.
	NamespaceLabels map[string]map[string]string
}

// Source is a place from which connections are read.
type Source string

// The sources of connections.
const (
	FromHistory Source = "history"
	FromAgents  Source = "agents"
	FromFile    Source = "file"
)

// Coverage is the period for which recorded connections are evidence. Between Since and Until, and outside Gaps, a
// connection without a record did not happen. Records from before and after the period may exist too.
type Coverage struct {
	Sources []Source  `json:"sources"`
	Since   time.Time `json:"since,omitzero"`
	Until   time.Time `json:"until,omitzero"`
	Gaps    []Gap     `json:"gaps,omitempty"`
}

// Gap is a reason why connections may be missing.
type Gap struct {
	Namespace string    `json:"namespace,omitempty"` // empty if any namespace may be affected
	Node      string    `json:"node,omitempty"`      // empty if any node may be affected
	From      time.Time `json:"from,omitzero"`       // zero if the gap has no known start
	Until     time.Time `json:"until,omitzero"`      // zero if the gap is not known to have ended
	Reason    string    `json:"reason"`
	// Minor marks a gap that is reported but does not make a result inconclusive, such as a brief restart of an agent.
	Minor bool `json:"minor,omitempty"`
	// OnlyDenials reports that no allowed connection is missing.
	OnlyDenials bool `json:"onlyDenials,omitempty"`
	// OnlyStartup reports that only the connections of starting pods may be missing.
	OnlyStartup bool `json:"onlyStartup,omitempty"`
	// Unresponsive reports that the node's agent could not be queried. Reason is then the error.
	Unresponsive bool `json:"unresponsive,omitempty"`

	unverified    bool // the namespace's history is missing, new or no longer maintained
	onlyInHistory bool // the agents' records include what is missing
	lateStart     bool // the agent's records begin at Until
	// sharedReason, if set, is Reason without what differs between namespaces, such as the names in workloads.
	sharedReason string
	workloads    []string // as KIND/NAME
}

// String describes the gap in one line.
func (g Gap) String() string {
	if g.Unresponsive {
		return phrase.OneLine(g.Node + " is not responding: " + g.Reason)
	}
	var scope []string
	switch {
	case g.Namespace != "" && g.Node != "":
		scope = append(scope, g.Namespace+" on "+g.Node)
	case g.Namespace+g.Node != "":
		scope = append(scope, g.Namespace+g.Node)
	}
	switch {
	case g.From.IsZero():
	case g.Until.IsZero():
		scope = append(scope, "since "+formatTime(g.From))
	default:
		scope = append(scope, fmt.Sprintf("for %s from %s", formatDuration(g.Until.Sub(g.From)), formatTime(g.From)))
	}
	return phrase.OneLine(strings.TrimPrefix(strings.Join(scope, ", ")+": "+g.Reason, ": "))
}

// String names the sources and the period.
func (c Coverage) String() string {
	descriptions := map[Source]string{FromHistory: "the traffic history", FromAgents: "the agents' recent records", FromFile: "the file"}
	var sources []string
	for _, s := range c.Sources {
		sources = append(sources, descriptions[s])
	}
	text := strings.Join(sources, " and ")
	if !c.Until.After(c.Since) {
		return text + ", covering no period"
	}
	return fmt.Sprintf("%s, covering %s from %s to %s", text, formatDuration(c.Until.Sub(c.Since)), formatTime(c.Since), formatTime(c.Until))
}

// Limits for Coverage.Lines.
const (
	MaxListedGaps = 5           // the lines for each severity that commands print by default
	AllGaps       = math.MaxInt // a line for each gap, with its period
)

// Lines describes the sources, the period, and the gaps in up to limit lines for each severity.
func (c Coverage) Lines(limit int) []string {
	// List the newest gaps, because the user needs their end times to choose a --since that avoids all gaps.
	gaps := slices.SortedStableFunc(slices.Values(c.Gaps), func(a, b Gap) int { return cmp.Or(a.Until, c.Until).Compare(cmp.Or(b.Until, c.Until)) })
	var significant, minor []string
	for _, g := range gaps {
		if g.Minor {
			minor = append(minor, g.String())
		} else {
			significant = append(significant, g.String())
		}
	}
	if limit != AllGaps {
		minor = describeByReason(slices.DeleteFunc(gaps, func(g Gap) bool { return !g.Minor }))
	}
	lines := append([]string{"Source: " + c.String()}, lastLines("Flow records are incomplete: ", significant, limit)...)
	if len(minor) > 0 {
		lines = append(lines, "Minor gaps:")
	}
	return append(lines, lastLines("  ", minor, limit)...)
}

// lastLines returns the last limit texts and the number of the others, each after prefix.
func lastLines(prefix string, texts []string, limit int) (lines []string) {
	omitted := max(0, len(texts)-limit)
	for _, text := range texts[omitted:] {
		lines = append(lines, prefix+text)
	}
	if omitted > 0 {
		lines = append(lines, fmt.Sprintf("%s%d more", prefix, omitted))
	}
	return lines
}

// describeByReason returns one text for each reason, with the workloads, nodes or namespaces that it concerns.
func describeByReason(gaps []Gap) (texts []string) {
	var reasons []string
	gapsByReason := map[string][]Gap{}
	for _, g := range gaps {
		reason := cmp.Or(g.sharedReason, g.Reason)
		if gapsByReason[reason] = append(gapsByReason[reason], g); len(gapsByReason[reason]) == 1 {
			reasons = append(reasons, reason)
		}
	}
	for _, reason := range reasons {
		group := gapsByReason[reason]
		if len(group) == 1 {
			texts = append(texts, group[0].String())
			continue
		}
		var places []string
		for _, g := range group {
			for _, name := range g.workloads {
				places = append(places, g.Namespace+"/"+name)
			}
			if len(g.workloads) == 0 {
				places = append(places, cmp.Or(g.Node, g.Namespace, "any node"))
			}
		}
		slices.Sort(places)
		texts = append(texts, phrase.OneLine(output.Abbreviate(slices.Compact(places))+": "+reason))
	}
	return texts
}

// UncheckedLines describes the result of Traffic.Unchecked.
func UncheckedLines(unchecked []string) []string {
	if len(unchecked) == 0 {
		return nil
	}
	return []string{"Not checked, for lack of permission: " + strings.Join(unchecked, "; ")}
}

// IgnoreStartupGaps marks the gaps with OnlyStartup as minor, for a result that does not depend on them.
func (c *Coverage) IgnoreStartupGaps() {
	for i, g := range c.Gaps {
		c.Gaps[i].Minor = g.Minor || g.OnlyStartup
	}
}

// Uses reports whether connections were read from the source.
func (c Coverage) Uses(s Source) bool { return slices.Contains(c.Sources, s) }

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// formatDuration formats d in the largest unit that fits into d at least twice. It rounds down.
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	}
	return fmt.Sprintf("%d s", d/time.Second)
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

func describeNamespaces(names []string) string {
	switch len(names) {
	case 0:
		return "any namespace"
	case 1:
		return "namespace " + names[0]
	}
	return "the namespaces " + output.Abbreviate(names)
}
