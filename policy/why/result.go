package why

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy"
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
	At       Kind      `json:"at,omitempty"`
	Cause    string    `json:"cause,omitempty"`
	Others   string    `json:"others,omitempty"`
	Stations []Station `json:"stations"`
	// Seen are the last records that the nodes have of such a connection between the two, as kith flows shows them.
	Seen []flow.Record `json:"seen,omitempty"`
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
	cause  string    // why it ends here, if Says does not say it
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
	r := Result{From: j.question.From.Text, To: j.question.To.Text, Others: j.others, Stations: j.end, Verdict: Passes}
	if c := j.course; c != nil {
		r.Protocol, r.Port = Port{Protocol: c.in.Protocol}.protocol(), c.in.Port
		h := heard{asks: j.Asks(), answers: answers, now: now, unfit: j.unfit}
		if c.from.node != "" {
			c = c.hear(answers[0].Passage)
		}
		r.Stations = []Station{{Kind: Source, Node: c.from.node, Verdict: Passes, Says: c.from.String()}}
		if c.via != nil {
			r.Stations = append(r.Stations, c.balancing())
		}
		if c.from.node != "" {
			r.Stations = append(r.Stations, c.station(Egress, h))
		}
		if c.tunnelled() {
			r.Stations = append(r.Stations, c.tunnel(h))
		}
		if c.to.node != "" {
			r.Stations = append(r.Stations, c.station(Ingress, h))
		}
		r.Stations = append(r.Stations, c.arrival(h))
		r.Seen = c.seen(answers)
	}
	r.At, r.Cause = decisive(r.Stations)
	for _, s := range r.Stations {
		if s.Verdict == Stops || s.Verdict == Unclear && r.Verdict == Passes {
			r.Verdict = s.Verdict
		}
	}
	return r
}

// balancing is the station of a Service.
func (c *course) balancing() Station {
	s := Station{Kind: Balancing, Verdict: Passes}
	backend := fmt.Sprintf("%s port %s", c.to, Port{Number: c.in.Port, Protocol: c.in.Protocol})
	switch p := c.via.port; c.via.entrance {
	case byPods:
		s.Says = fmt.Sprintf("%s is headless: its name stands for %s", c.via.Service, c.to)
		i := slices.IndexFunc(c.via.Ports, func(other ServicePort) bool {
			return other.Number == p.Number && other.Target != strconv.Itoa(int(p.Number))
		})
		if c.via.direct && i >= 0 {
			s.Notes = append(s.Notes, fmt.Sprintf("port %d is taken as the pod's own: no targetPort counts here, which is %s", p.Number, c.via.Ports[i].Target))
		}
	case byNodePort:
		s.Says = fmt.Sprintf("port %d of node %s → %s port %s → %s", p.Node, c.via.node, c.via.Service, p, backend)
	default:
		s.Says = fmt.Sprintf("%s port %s → %s", c.via.Service, p, backend)
	}
	if c.in.Source != c.from.address {
		s.Notes = append(s.Notes, fmt.Sprintf("the pod sees it come from %s, a node's address", c.in.Source))
	}
	return s
}

// station is what the policies and the kernel of one end's node say.
func (c *course) station(kind Kind, h heard) Station {
	d, f, node, direction := c.Egress, c.out, c.from.node, policy.Egress
	if kind == Ingress {
		d, f, node, direction = c.Ingress, c.in, c.to.node, policy.Ingress
	}
	s := Station{Kind: kind, Node: node, Verdict: Passes, Says: d.Reason, Policy: c.decision(d, f, direction), Notes: c.caveats(f, d)}
	switch {
	case !d.Allowed:
		s.Verdict = Stops
		if n := s.Policy.Nearest; n != nil && len(n.Differs) == 1 {
			s.cause = s.Says + ": " + n.Differs[0]
		}
	case d.Policy != (policy.Name{}) && d.Tier == policy.NetworkPolicy.String():
		s.Says += " allows it"
	}
	if would, differs := c.world.Audit(f, d); differs {
		s.Notes = append(s.Notes, "if the policies in audit mode were enforced: "+would.Reason)
	}
	if kind == Egress && c.heard != "" {
		s.Notes = append(s.Notes, fmt.Sprintf("a name server has answered %s that %s has the address %s", c.from.pod, c.heard, c.to.address))
	}
	// One question was about both ends: its answer is at the second.
	if kind == Egress && c.to.node == node && len(h.asks) == 1 || c.out.Source == c.out.Destination && !c.out.Hairpin {
		return s
	}
	ask := 0
	want := d.Allowed
	if kind == Ingress {
		ask = len(h.asks) - 1
		want = want && (len(h.asks) > 1 || c.from.node != node || c.Egress.Allowed)
	}
	a := h.answers[ask]
	switch p := a.Passage; {
	case p == nil:
		unknown := fmt.Sprintf("what the kernel of %s does is not known: %s%s", node, a.Error, h.against(node))
		s.Notes = append(s.Notes, unknown)
		if h.hears(node) {
			s.Notes = append(s.Notes, fmt.Sprintf("%s runs: it answers probes through the tunnel; if its kubelet takes no connection, a full table of connections keeps it from that", node))
		}
		if s.Verdict == Passes {
			s.Verdict, s.cause = Unclear, unknown
		}
	case kind == Egress && !p.Passes && c.byNameAlone():
		s.Kernel = &Kernel{DroppedBy: p.DroppedBy}
		s.Notes = append(s.Notes, fmt.Sprintf("the kernel opens %s when a name server has answered %s so", c.to.address, c.from.pod))
	default:
		s.Kernel = &Kernel{Passes: p.Passes, DroppedBy: p.DroppedBy, Differs: p.Passes != want}
		if !p.Passes && s.Verdict != Stops {
			s.Verdict, s.cause = Stops, fmt.Sprintf("the kernel of %s drops what the policies allow", node)
		}
	}
	if a.Passage != nil && len(a.Passage.Obstacles) > 0 {
		s.Notes = append(s.Notes, a.Passage.Obstacles...)
		if s.Verdict != Stops {
			s.Verdict, s.cause = Stops, node+": "+a.Passage.Obstacles[0]
		}
	}
	s.Notes = append(s.Notes, c.problems(a.Report, s.Kernel)...)
	return s
}

// byNameAlone reports whether the policies allow a connection only since they know a domain's name.
func (c *course) byNameAlone() bool {
	without := c.world
	without.Answers = nil
	return c.Egress.Allowed && !policy.Decide(without, c.out).Egress.Allowed
}

func (c *course) decision(d policy.Decision, f policy.Flow, at policy.Direction) *Decision {
	out := &Decision{Allowed: d.Allowed, Tier: d.Tier}
	if d.Policy != (policy.Name{}) {
		out.Policy, out.Rule = d.Policy.String(), &d.Rule
	}
	if d.Allowed {
		return out
	}
	if d.Tier == policy.NetworkPolicy.String() {
		for _, p := range policy.Isolating(c.world, f, at, policy.NetworkPolicy) {
			out.Isolating = append(out.Isolating, p.Key().String())
		}
	}
	if m, found := policy.Nearest(c.world, f, d); found {
		out.Nearest = &Nearest{m.Policy.String(), m.Rule, m.Name, m.Differs}
	}
	return out
}

// tunnelled reports whether the connection goes through the mesh: nodes reach each other's own addresses without it.
func (c *course) tunnelled() bool {
	return c.sender != "" && c.to.node != "" && c.sender != c.to.node && c.to.pod != nil && !c.to.pod.HostNetwork
}

// arrival is the station of the destination.
func (c *course) arrival(h heard) Station {
	s := Station{Kind: Destination, Node: c.to.node, Verdict: Passes, Says: c.to.String()}
	port := Port{Number: c.in.Port, Protocol: c.in.Protocol}
	switch {
	case c.to.free != "":
		s.Verdict, s.cause = Stops, fmt.Sprintf("no %s has the address %s", c.to.free, c.to.address)
		return s
	case c.to.pod == nil && c.to.node == "":
		s.Says += " is outside of the cluster: nobody here knows whether it answers"
		return s
	}
	if c.to.pod != nil && !c.to.pod.Ready {
		s.Notes = append(s.Notes, strings.TrimSuffix("the pod is not ready: "+c.to.pod.Unready, ": "))
	}
	if c.to.pod != nil && c.to.pod.HostNetwork {
		s.Notes = append(s.Notes, "it has its node's own network: no policy holds for it")
	}
	p := h.answers[len(h.asks)-1].Passage
	switch {
	case p == nil || p.Listening == nil:
		return s
	case *p.Listening:
		s.Says += fmt.Sprintf(" listens on %s", port)
		return s
	}
	s.Verdict = Stops
	s.Says += fmt.Sprintf(" does not listen on %s", port)
	if c.to.pod != nil {
		s.cause = strings.TrimSuffix(s.Says+": "+c.to.pod.Unready, ": ")
		s.Notes = append(s.Notes, "it declares "+portsOf(*c.to.pod))
	}
	return s
}

// heard is what agents answered.
type heard struct {
	asks    []Ask
	answers []Answer
	now     time.Time
	unfit   map[string]string
}

// against is what the API server has against a node, to be added to why its agent does not answer.
func (h heard) against(node string) string {
	if h.unfit[node] == "" {
		return ""
	}
	return "; the API server says of the node: " + h.unfit[node]
}

// hears reports whether another node hears this one through the tunnel.
func (h heard) hears(node string) bool {
	return slices.ContainsFunc(h.answers, func(a Answer) bool {
		return a.Report != nil && slices.ContainsFunc(a.Report.Ways, func(w agentapi.Way) bool {
			return w.Node == node && w.SilentSince.IsZero() && w.RoundTrip > 0
		})
	})
}

// report is that of a node, or nil.
func (h heard) report(node string) *agentapi.Report {
	i := slices.IndexFunc(h.asks, func(a Ask) bool { return a.Node == node })
	if i < 0 {
		return nil
	}
	return h.answers[i].Report
}

// tunnel is the station between two nodes, as the first sees it, or else the second.
func (c *course) tunnel(h heard) Station {
	from, to := c.sender, c.to.node
	s := Station{Kind: Tunnel, Node: from, Verdict: Unclear}
	r := h.report(from)
	if r == nil {
		from, to = to, from
		r = h.report(from)
	}
	if r == nil {
		s.Says = fmt.Sprintf("%s → %s is not known: neither agent answers", to, from)
		return s
	}
	peer := slices.IndexFunc(r.Peers, func(p agentapi.Peer) bool { return p.Node == to })
	if peer < 0 {
		s.Verdict, s.Says = Stops, fmt.Sprintf("%s has no tunnel to %s", from, to)
		return s
	}
	s.Verdict, s.Says = Passes, fmt.Sprintf("%s → %s on lane %d, %s", from, to, r.Peers[peer].Lane, handshake(r.Peers[peer].LastHandshake, h.now))
	way := slices.IndexFunc(r.Ways, func(w agentapi.Way) bool { return w.Node == to })
	if way < 0 {
		return s
	}
	switch w := r.Ways[way]; {
	case !w.SilentSince.IsZero():
		silent := h.now.Sub(w.SilentSince).Round(time.Second)
		s.Verdict, s.cause = Stops, fmt.Sprintf("%s has heard nothing from %s for %s%s", from, to, silent, h.against(to))
		s.Says += fmt.Sprintf(", without an answer for %s", silent)
	default:
		s.Says += fmt.Sprintf(", round trip %s, loss %.0f%%", w.RoundTrip.Round(10*time.Microsecond), 100*w.Loss)
		if w.MTU > 0 {
			s.Says += fmt.Sprintf(", MTU %d", w.MTU)
		}
		if w.MTU > 0 && w.MTU < r.Device.MTU {
			s.Notes = append(s.Notes, fmt.Sprintf("something between the nodes drops larger packets, which the devices allow up to %d: pods are to send smaller ones", r.Device.MTU))
		}
	}
	return s
}

func handshake(at, now time.Time) string {
	if at.IsZero() {
		return "no handshake yet"
	}
	return fmt.Sprintf("last handshake %s ago", now.Sub(at).Round(time.Second))
}
