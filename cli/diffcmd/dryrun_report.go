package diffcmd

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// DryRunReport describes the effect that a policy change would have on recorded connections.
type DryRunReport struct {
	// number of recorded connections; a lower bound with a traffic history
	RecordedCount      uint64       `json:"seen"`
	Since              *time.Time   `json:"since,omitempty"` // time of the oldest record
	DeniedConnections  []Connection `json:"denied"`          // connections that would become denied
	AllowedConnections []Connection `json:"allowed"`         // connections that would become allowed
	Changes            []Change     `json:"changes"`         // all changes, with or without recorded traffic
	UnknownConnections []Connection `json:"unsure,omitempty"`
	Missing            []string     `json:"missing,omitempty"` // the gaps in Coverage that are not minor, as text
	Notes              []string     `json:"notes,omitempty"`   // warnings about the policies
	// Warnings are those of lint. They do not change the exit code.
	Warnings []lint.Finding `json:"warnings,omitempty"`

	Coverage           cluster.Coverage `json:"coverage"`
	UnusedRules        []UnusedRule     `json:"unusedRules,omitempty"`
	MissingPermissions []string         `json:"unchecked,omitempty"` // what was left out because the user may not read it
	// OmittedKinds names Kith's kinds in the manifests that were not evaluated.
	OmittedKinds []string `json:"omittedKinds,omitempty"`
}

// Connection aggregates the recorded connections between two workloads that use the same port and whose verdict changes
// for the same reasons.
type Connection struct {
	From        string        `json:"from"`
	To          string        `json:"to"`
	Port        uint16        `json:"port,omitempty"`
	Protocol    string        `json:"protocol"`
	Count       uint64        `json:"count"`
	Last        time.Time     `json:"last"`
	Causes      []changeCause `json:"causes,omitempty"`
	Uncertainty string        `json:"doubt,omitempty"`
	// FromHistory is true if a traffic history contributed, so that Count and Last are lower bounds.
	FromHistory bool `json:"fromHistory,omitempty"`
	// LongLived is true if one of the connections is still open, or stayed open for long.
	LongLived bool `json:"longLived,omitempty"`
}

// UnusedRule is a rule that matches no recorded connection.
type UnusedRule struct {
	Policy    string `json:"policy"`
	Direction string `json:"direction"`
	Index     int    `json:"rule"`
	Summary   string `json:"summary"` // the rule's peers and ports
}

func (u UnusedRule) String() string {
	return phrase.OneLine(fmt.Sprintf("%s rule %d of %s: %s", u.Direction, u.Index, u.Policy, u.Summary))
}

// Print writes the effects on recorded connections, the unused rules and the coverage, without the report's notes.
func (r DryRunReport) Print(w io.Writer) {
	r.printEffects(w)
	fmt.Fprintln(w, r.Summary())
	fmt.Fprint(w, kinds.OmittedLine("", r.OmittedKinds))
	if len(r.Changes) > 0 {
		fmt.Fprintf(w, "Changes with or without recorded traffic: %d (--details lists them)\n", len(r.Changes))
	}
	printLines(w, r.Coverage.Lines(cluster.MaxListedGaps))
	printLines(w, cluster.UncheckedLines(r.MissingPermissions))
}

// PrintDetails is like Print, but also lists all changes and all gaps.
func (r DryRunReport) PrintDetails(w io.Writer) {
	r.printEffects(w)
	if len(r.Changes) > 0 {
		fmt.Fprintln(w, "All changes, including those without recorded traffic:")
		printChanges(w, r.Changes)
	}
	fmt.Fprintln(w, r.Summary())
	fmt.Fprint(w, kinds.OmittedLine("", r.OmittedKinds))
	printLines(w, r.Coverage.Lines(cluster.AllGaps))
	printLines(w, cluster.UncheckedLines(r.MissingPermissions))
}

func printLines(w io.Writer, lines []string) {
	for _, line := range lines {
		fmt.Fprintln(w, line)
	}
}

func (r DryRunReport) printEffects(w io.Writer) {
	for _, some := range []struct {
		title string
		all   []Connection
	}{{"Would be denied:", r.DeniedConnections}, {"Would be allowed:", r.AllowedConnections}, {"Effect unknown:", r.UnknownConnections}} {
		if len(some.all) == 0 {
			continue
		}
		fmt.Fprintln(w, some.title)
		for _, c := range some.all {
			fmt.Fprintln(w, "  "+c.String())
			for _, line := range c.Details() {
				fmt.Fprintln(w, "      "+line)
			}
		}
		fmt.Fprintln(w)
	}
	if len(r.UnusedRules) > 0 {
		fmt.Fprintln(w, "Rules that no recorded connection used:")
		for _, u := range r.UnusedRules {
			fmt.Fprintln(w, "  "+u.String())
		}
		fmt.Fprintln(w)
	}
}

// Summary counts the affected connections.
func (r DryRunReport) Summary() string {
	switch {
	case r.RecordedCount == 0:
		return "No connections were recorded, so usage is unknown."
	case len(r.DeniedConnections)+len(r.AllowedConnections)+len(r.UnknownConnections) == 0:
		return "No recorded connection is affected."
	}
	effects := fmt.Sprintf("that would be denied: %d, and allowed: %d", len(r.DeniedConnections), len(r.AllowedConnections))
	if len(r.UnknownConnections) > 0 {
		effects += fmt.Sprintf("; effect unknown: %d", len(r.UnknownConnections))
	}
	if r.Coverage.Uses(cluster.FromHistory) {
		return "Recorded connections " + effects
	}
	return fmt.Sprintf("Connections since %s: %d. Of those, pairs %s", r.Since.UTC().Format(time.RFC3339), r.RecordedCount, effects)
}

func (c Connection) String() string {
	port := c.Protocol
	if c.Port != 0 {
		port = fmt.Sprintf("%d/%s", c.Port, c.Protocol)
	}
	count, last := phrase.Times(c.Count), "last at"
	if c.FromHistory {
		last = "seen at"
	}
	if c.FromHistory && c.Count > 1 {
		count = "repeatedly"
	}
	if c.LongLived {
		count += ", long-lived"
	}
	return phrase.OneLine(fmt.Sprintf("%s → %s %s: %s, %s %s", c.From, c.To, port, count, last, c.Last.UTC().Format(time.RFC3339)))
}

// Details explains the verdict, one line per cause.
func (c Connection) Details() (lines []string) {
	for _, cause := range c.Causes {
		lines = append(lines, cause.String())
	}
	if c.Uncertainty != "" {
		lines = append(lines, phrase.OneLine(c.Uncertainty))
	}
	return lines
}

// summarizeRule describes a rule's peers and ports in a few words.
func summarizeRule(r policy.Rule, d policy.Direction) string {
	var peers, ports []string
	for _, p := range r.Peers {
		peers = append(peers, summarizePeer(p)...)
	}
	for _, p := range r.Ports {
		numbers := fmt.Sprint(p.First)
		if p.Last != p.First {
			numbers += fmt.Sprint("-", p.Last)
		}
		ports = append(ports, cmp.Or(p.Name, numbers)+"/"+p.Protocol.String())
	}
	if r.AllPorts {
		ports = []string{"all ports"}
	}
	preposition := map[policy.Direction]string{policy.Ingress: "from", policy.Egress: "to"}[d]
	return fmt.Sprintf("%s %s on %s", preposition, cmp.Or(output.Abbreviate(peers), "no peer"), cmp.Or(output.Abbreviate(ports), "no port"))
}

func summarizePeer(p policy.Peer) (names []string) {
	for _, domain := range p.Domains {
		names = append(names, string(domain))
	}
	switch {
	case len(names) > 0:
		return names
	case p.APIServer:
		return []string{"the API server"}
	case p.Block != nil:
		return []string{p.Block.CIDR.String()}
	case p.Pods == nil || !p.OwnNamespace && p.Namespaces == nil:
		return nil
	}
	text := "pods " + p.Pods.String()
	if p.Pods.Empty() {
		text = "all pods"
	}
	switch {
	case p.OwnNamespace && p.Pods.Empty():
		text += " of its namespace"
	case p.OwnNamespace:
	case p.Namespaces.Empty():
		text += " in all namespaces"
	default:
		text += " in namespaces " + strings.TrimPrefix(p.Namespaces.String(), "kubernetes.io/metadata.name=")
	}
	return []string{text}
}
