package why

import (
	"fmt"
	"slices"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/flow"
)

// Verdict is what becomes of a connection, in the whole or at a station.
type Verdict string

// The verdicts. Unclear: nobody could say.
const (
	Passes  Verdict = "passes"
	Stops   Verdict = "stops"
	Unclear Verdict = "unclear"
)

// Kind is what a station is.
type Kind string

// The kinds of stations, in the order in which a connection comes to them.
const (
	Source      Kind = "from"
	Balancing   Kind = "service"
	Egress      Kind = "egress"
	Tunnel      Kind = "tunnel"
	Ingress     Kind = "ingress"
	Destination Kind = "to"
)

// Result is a journey with all that is known of it.
type Result struct {
	From string `json:"from"`
	To   string `json:"to"`
	// Protocol and Port are what the destination sees; absent if nothing is sent.
	Protocol string  `json:"protocol,omitempty"`
	Port     uint16  `json:"port,omitempty"`
	Verdict  Verdict `json:"verdict"`
	// At and Cause are the station that stops it, and why in one sentence; or what nobody could say. Absent if it passes.
	At         Kind       `json:"at,omitempty"`
	Cause      string     `json:"cause,omitempty"`
	Encryption Encryption `json:"encryption,omitempty"`
	Others     string     `json:"others,omitempty"`
	Stations   []Station  `json:"stations"`
	// Seen are the last records that the nodes have of such a connection between the two, as kith flows shows them.
	Seen []flow.Record `json:"seen,omitempty"`
	// Unchecked is what the user may not read, each entry with the missing permission.
	Unchecked []string `json:"unchecked,omitempty"`
	// Probe is the real connection attempt, if one was requested.
	Probe *Probe `json:"probe,omitempty"`
}

// Station is a place on the way.
type Station struct {
	Kind    Kind    `json:"station"`
	Node    string  `json:"node,omitempty"`
	Verdict Verdict `json:"verdict"`
	// Says is what there is, for people.
	Says  string   `json:"says"`
	Notes []string `json:"notes,omitempty"`
	// Policy is what the policies say, and Kernel what the node's kernel does: those of egress and ingress.
	Policy *Decision `json:"policy,omitempty"`
	Kernel *Kernel   `json:"kernel,omitempty"`
	// Checks are the findings of the node's agent. Notes has them as text.
	Checks []agentapi.Check `json:"checks,omitempty"`

	// cause is why it stops here, if Says does not tell, or why it is unclear. An unclear station without a cause does not decide
	// the result: it lies outside the cluster, or another station has the reason.
	cause    string
	diverted bool
}

// Decision is what the policies say at one end.
type Decision struct {
	Allowed bool   `json:"allowed"`
	Tier    string `json:"tier,omitempty"`
	// Policy and Rule are those that decided, if a rule did.
	Policy string `json:"policy,omitempty"`
	Rule   *int   `json:"rule,omitempty"`
	// Isolating are the policies that hold for the pod, where none of their rules allows the connection.
	Isolating []string `json:"isolating,omitempty"`
	// Nearest is the rule from which the connection differs least, of those that could have allowed it.
	Nearest *Nearest `json:"nearest,omitempty"`
}

// Nearest is a rule, and all in what the connection differs from it.
type Nearest struct {
	Policy  string   `json:"policy"`
	Rule    int      `json:"rule"`
	Name    string   `json:"name,omitempty"`
	Differs []string `json:"differs"`
}

// Kernel is what the rules in a node's kernel do with the connection now.
type Kernel struct {
	Passes    bool   `json:"passes"`
	DroppedBy string `json:"droppedBy,omitempty"`
	// Differs says that this is not what the policies say.
	Differs bool `json:"differs"`
}

// Arrive joins a journey and the answers to its questions, each at its question's place.
func (j Journey) Arrive(answers []Answer, now time.Time) Result {
	r := Result{From: j.question.From.Text, To: j.question.To.Text, Others: j.others, Stations: j.end, Unchecked: j.gaps.Unchecked}
	if c := j.course; c != nil {
		r.Protocol, r.Port = Port{Protocol: c.in.Protocol}.protocol(), c.in.Port
		if c.from.node != "" {
			c = c.hear(answers[0].Passage)
		}
		h := heard{asks: j.Asks(), answers: answers, now: now, unfit: j.unfit, gaps: j.gaps}
		r.Stations, r.Encryption = c.stations(h), c.encryption(h)
		r.Seen = c.seen(answers)
	}
	r.Verdict, r.At, r.Cause = decisive(r.Stations)
	return r
}

func (c *course) stations(h heard) []Station {
	all := []Station{c.departure(h)}
	if c.via != nil {
		all = append(all, c.balancing(h))
	}
	if c.from.node != "" {
		all = append(all, c.station(Egress, h))
	}
	if c.tunnelled() || c.sender == c.from.node && c.encryption(h) == Encrypted {
		all = append(all, c.tunnel(h))
	}
	if c.to.node != "" {
		all = append(all, c.station(Ingress, h))
	}
	all = append(all, c.arrival(h))
	if first := slices.IndexFunc(all, func(s Station) bool { return s.diverted }); first >= 0 {
		for i := first; i < len(all); i++ {
			all[i].Verdict = Unclear
		}
	}
	return all
}

// stop records a reason why the connection ends here. The first is the cause.
func (s *Station) stop(reason string) {
	if s.Verdict != Stops && !s.diverted {
		s.Verdict, s.cause = Stops, reason
	}
}

// doubt records a reason why the station could not be verified.
func (s *Station) doubt(reason string) {
	if s.Verdict == Passes || s.Verdict == Unclear && s.cause == "" {
		s.Verdict, s.cause = Unclear, reason
	}
}

// divert records that the connection may take another path from here on, so that no later finding is certain.
func (s *Station) divert(reason string) {
	s.Verdict, s.cause, s.diverted = Unclear, reason, true
}

// note adds a line to the station's details, and returns it.
func (s *Station) note(format string, args ...any) string {
	text := fmt.Sprintf(format, args...)
	s.Notes = append(s.Notes, text)
	return text
}
