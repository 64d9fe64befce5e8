package diffcmd

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/lintcmd/lintreport"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/lint"
)

// DiffReport describes the difference between two versions of the policies.
type DiffReport struct {
	result             diff.Result
	hostNetworkChanges []Change
	serviceChanges     []Change
	firewallChanges    []Change
	gatewayChanges     []Change
	findings           []lint.Finding // those that only the new version has
	inconclusive       bool
	hasUnknownChanges  bool         // input that was not compared hides the effect of a change
	omissions          []string     // input that was not compared
	flowGaps           []string     // reasons why the counts in lineUsage may be too low
	lineUsage          []diff.Usage // recorded traffic for each of result.Lines; nil without flow records
}

// Change is one entry of a report: a set of connections whose verdict changes.
type Change struct {
	Verdict   string   `json:"now"` // the new verdict: allow or deny
	Subjects  []string `json:"subjects"`
	Direction string   `json:"direction"`
	// Peers are the other ends of the connections. It is empty for a subject that reaches itself through a Service.
	Peers        []string      `json:"others,omitempty"`
	PeerRelation string        `json:"place,omitempty"`
	Family       string        `json:"family,omitempty"`
	Ports        string        `json:"ports"`
	Ranges       []portRange   `json:"ranges"`
	Causes       []changeCause `json:"causes"`
	Count        *uint64       `json:"count,omitempty"` // number of recorded connections; nil if they were not counted
	Last         *time.Time    `json:"last,omitempty"`
	// Incomplete is true if flow records are missing, ambiguous or not counted, so that the real number may exceed Count.
	Incomplete bool `json:"incomplete,omitempty"`
	// BySelector is true if Subjects and Peers are label selectors instead of names of pods. In that case only the
	// subjects' policies for Direction were evaluated, and the peers' policies were not.
	BySelector bool `json:"bySelector,omitempty"`
	// PortNames limit Ranges to the container ports with these names.
	PortNames []string `json:"portNames,omitempty"`
	// Partial is true if only some of the described connections change, because other rules decide the rest.
	Partial bool `json:"partial,omitempty"`
	// StillAllowed lists what a first policy allows, or the exceptions to a Partial change that denies.
	StillAllowed []allowedTraffic `json:"stillAllowed,omitempty"`
	// Service is set if the change affects only the connections through that Service. Ranges has the new target port.
	Service *changedService `json:"service,omitempty"`
	// NodeFirewall is true if Subjects are nodes, and Peers describes the outside hosts in CIDRs.
	NodeFirewall bool           `json:"nodeFirewall,omitempty"`
	CIDRs        []netip.Prefix `json:"cidrs,omitempty"`
	// Destinations limits a change of a NodeFirewall to some of the addresses that clients connect to.
	Destinations []netip.Prefix `json:"destinations,omitempty"`
	// EgressGateway is true if the traffic takes another route out of the cluster. Verdict is deny if the traffic is
	// dropped.
	EgressGateway bool `json:"egressGateway,omitempty"`
}

// portRange is a range of ports of one protocol. The protocol "others" represents all protocols that have no ports.
type portRange struct {
	Protocol string `json:"protocol"`
	First    uint16 `json:"first"`
	Last     uint16 `json:"last"`
}

type changeCause struct {
	Direction string `json:"direction"`
	Before    string `json:"before"`
	After     string `json:"now"`
}

func (c changeCause) String() string { return c.Direction + ": " + c.After + "; before: " + c.Before }

// GroupingFor returns the grouping of the changes in an output format. Only programs get every exact cause.
func GroupingFor(format output.Format) diff.Grouping {
	if format.Structured() {
		return diff.ByCause
	}
	return diff.ByServer
}

// Changed reports whether any connection is affected.
func (r DiffReport) Changed() bool {
	return len(r.result.Lines)+len(r.result.Selectors)+len(r.hostNetworkChanges)+len(r.serviceChanges)+len(r.firewallChanges)+len(r.gatewayChanges) > 0
}

// Inconclusive reports whether the input was too complex to compare, had nothing that can be compared, or hides the
// effect of a change: in a placeholder, an invalid old object, or something uncompared that may hold a policy.
//
// An uncompared change may hold or switch a policy if it is another kind or its configuration, an unread, linked or
// encrypted file, a deleted SOPS Secret, a later enforcement period, or audit mode. So may a git path with a submodule,
// or with a link into one or out of the repository, that may have changed.
func (r DiffReport) Inconclusive() bool { return r.inconclusive }

// markInconclusive records what could not be compared, and makes the report inconclusive.
func (r *DiffReport) markInconclusive(omission string) {
	r.inconclusive = true
	r.omissions = append(r.omissions, omission)
}

func (r DiffReport) changes() []Change {
	names := r.result.NameIndex()
	out := []Change{}
	for i, l := range r.result.Lines {
		subjects, peers := names.Abbreviate(l)
		c := newChange(l, subjects, peers)
		if r.lineUsage != nil {
			c.Count, c.Incomplete = &r.lineUsage[i].Count, r.lineUsage[i].Incomplete || len(r.flowGaps) > 0
		}
		if r.lineUsage != nil && !r.lineUsage[i].Last.IsZero() {
			c.Last = &r.lineUsage[i].Last
		}
		out = append(out, c)
	}
	out = append(out, r.hostNetworkChanges...)
	for _, s := range r.result.Selectors {
		out = append(out, newSelectorChange(s))
	}
	out = append(out, slices.Concat(r.serviceChanges, r.firewallChanges, r.gatewayChanges)...)
	for i := len(r.result.Lines); i < len(out); i++ {
		out[i].Incomplete = r.lineUsage != nil // only lines are counted
	}
	return out
}

// withoutRepeats omits each change by selector that reads like an earlier change, or like a part of one. Only the
// structured formats can tell such changes apart.
func withoutRepeats(all []Change) (out []Change) {
	isSubset := func(a, b []string) bool {
		return !slices.ContainsFunc(a, func(name string) bool { return !slices.Contains(b, name) })
	}
	similar := map[string][]Change{}
	for _, c := range all {
		key := fmt.Sprintln(c.Verdict, c.Direction, c.PeerRelation, c.Family, c.portText(), c.Causes, c.stillAllowedTexts())
		includes := func(earlier Change) bool {
			return isSubset(c.Subjects, earlier.Subjects) && isSubset(c.Peers, earlier.Peers)
		}
		if !c.BySelector || !slices.ContainsFunc(similar[key], includes) {
			similar[key] = append(similar[key], c)
			out = append(out, c)
		}
	}
	return out
}

func newSelectorChange(s diff.SelectorLine) Change {
	c := newChange(diff.Line{Allowed: s.New.Allowed, Direction: s.Direction, Ports: s.Ports, DecisionChanges: []diff.DecisionChange{s.DecisionChange}}, []string{s.Subject}, s.Peers)
	c.BySelector = true
	c.PortNames = s.PortNames
	c.Partial = s.Partial
	if len(s.PortNames) > 0 {
		c.Ports = fmt.Sprintf("the port named %s (%s)", strings.Join(s.PortNames, " and "), strings.TrimPrefix(c.Ports, "all "))
	}
	c.StillAllowed = stillAllowedTraffic(s.StillAllowed)
	return c
}

func newChange(l diff.Line, subjects, peers []string) Change {
	c := Change{
		Verdict: output.Verdict(l.Allowed).String(), Subjects: subjects, Direction: l.Direction.String(), Peers: peers,
		PeerRelation: peerRelation(l.PeerRelation), Family: l.Family, Ports: diff.FormatPorts(l.Ports), Causes: changeCauses(l.DecisionChanges),
		StillAllowed: stillAllowedTraffic(l.StillAllowed),
	}
	for _, p := range l.Ports {
		protocol := p.Protocol.String()
		if p.Protocol == 0 {
			protocol = "others"
		}
		c.Ranges = append(c.Ranges, portRange{protocol, p.First, p.Last})
	}
	return c
}

func (c Change) portText() string {
	text := c.Ports
	if s := c.Service; s != nil {
		text += fmt.Sprintf(" through port %d of Service %s, which led to port %d of %s", s.Port, s.Name, s.OldTargetPort, s.OldPod)
	}
	switch {
	case c.Partial && len(c.StillAllowed) > 0:
		return text + ", except what stays allowed"
	case c.Partial:
		return text + ", except where other rules apply"
	}
	return text
}

func changeCauses(decisions []diff.DecisionChange) (out []changeCause) {
	for _, t := range decisions {
		out = append(out, changeCause{t.Direction.String(), t.Old.String(), t.New.String()})
	}
	return out
}

// peerRelation describes how a change's peer relates to the pod whose policy changed, such as "own node". It returns ""
// for an unrelated peer.
func peerRelation(p diff.PeerRelation) string {
	return [...]string{"", "own node", "node before the change", "node after the change", "itself"}[p]
}

// Peer describes the other end of the affected connections, starting with "from" or "to".
func (c Change) Peer() string {
	preposition := "from "
	if c.Direction == policy.Egress.String() {
		preposition = "to "
	}
	text := preposition + strings.Join(c.Peers, ", ")
	switch c.PeerRelation {
	case "":
	case "itself":
		text = "to itself, through a Service"
	default:
		text = preposition + "its " + c.PeerRelation + ", where that is one of " + strings.Join(c.Peers, ", ")
	}
	if c.Family != "" {
		text += " over " + c.Family
	}
	return text
}

// Usage describes the recorded connections that the change affects. It returns "" if no flow records were given.
func (c Change) Usage() string {
	switch {
	case c.Incomplete && (c.Count == nil || *c.Count == 0):
		return "usage unknown"
	case c.Count == nil:
		return ""
	case *c.Count == 0:
		return "no recorded use"
	}
	return fmt.Sprintf("used %s, last at %s", phrase.Times(*c.Count), c.Last.UTC().Format(time.RFC3339))
}

// Print writes the report.
func (r DiffReport) Print(w io.Writer, format output.Format) error {
	all := r.changes()
	switch {
	case format.Structured():
		return format.Write(w, struct {
			Changes      []Change       `json:"changes"`
			Gone         []string       `json:"gone,omitempty"`
			New          []string       `json:"new,omitempty"`
			Omitted      []string       `json:"omitted,omitempty"`
			Missing      []string       `json:"missing,omitempty"`
			Findings     []lint.Finding `json:"findings,omitempty"`
			Inconclusive bool           `json:"inconclusive,omitempty"`
		}{all, r.result.RemovedEndpoints, r.result.AddedEndpoints, r.omissions, r.flowGaps, r.findings, r.inconclusive})
	case format == "markdown":
		r.printMarkdown(w, withoutRepeats(all))
	default:
		all = withoutRepeats(all)
		printChanges(w, all)
		fmt.Fprintln(w, r.summary(all))
		for _, text := range r.footnotes(all) {
			fmt.Fprintln(w, "\n"+text)
		}
		if len(r.findings) > 0 {
			fmt.Fprintf(w, "\n%s\n\n%s", lintreport.NewFindingsHeading(r.findings), strings.TrimSuffix(lintreport.Text(r.findings), "\n"))
		}
	}
	return nil
}

// footnotes returns the paragraphs that follow the changes.
func (r DiffReport) footnotes(all []Change) (out []string) {
	if slices.ContainsFunc(all, func(c Change) bool { return c.BySelector && !c.EgressGateway && !c.NodeFirewall }) {
		out = append(out, "Changes listed by selector also apply to pods that are not in the input. The peer's own policies may still deny the traffic.")
	}
	for _, text := range r.notCompared() {
		out = append(out, "Not compared: "+text)
	}
	if len(r.flowGaps) > 0 {
		out = append(out, "Flow records are incomplete: "+output.Abbreviate(r.flowGaps))
	}
	return out
}

func (r DiffReport) notCompared() (out []string) {
	if len(r.result.RemovedEndpoints) > 0 {
		out = append(out, "removed from the pod network: "+output.Abbreviate(r.result.RemovedEndpoints))
	}
	if len(r.result.AddedEndpoints) > 0 {
		out = append(out, "new nodes and replicas: "+output.Abbreviate(r.result.AddedEndpoints))
	}
	return append(out, r.omissions...)
}

func (r DiffReport) summary(all []Change) string {
	opens := 0
	for _, c := range all {
		if c.Verdict == output.Verdict(true).String() {
			opens++
		}
	}
	switch {
	case len(all) == 0 && r.hasUnknownChanges:
		return "The effect of the change is unknown."
	case len(all) == 0 && len(r.notCompared()) > 0:
		return "No changes found, but some input was not compared."
	case len(all) == 0:
		return "Nothing changes."
	}
	return fmt.Sprintf("Changes that allow traffic (+): %d, that deny traffic (-): %d", opens, len(all)-opens)
}

// Sign is + for a change that allows traffic and - for one that denies it.
func (c Change) Sign() string {
	if c.Verdict == output.Verdict(true).String() {
		return "+"
	}
	return "-"
}

// printChanges prints the changes, grouped by the pods whose policies cause them.
func printChanges(w io.Writer, all []Change) {
	before := ""
	for _, c := range all {
		if subjects := strings.Join(c.Subjects, ", "); subjects != before {
			fmt.Fprintln(w, subjects)
			before = subjects
		}
		fmt.Fprintf(w, "  %s %s: %s", c.Sign(), c.Peer(), c.portText())
		if used := c.Usage(); used != "" {
			fmt.Fprintf(w, " (%s)", used)
		}
		fmt.Fprintln(w)
		for _, cause := range c.Causes {
			fmt.Fprintf(w, "      %s\n", cause)
		}
		for _, text := range c.stillAllowedTexts() {
			fmt.Fprintf(w, "      stays allowed: %s\n", text)
		}
	}
	if len(all) > 0 {
		fmt.Fprintln(w)
	}
}
