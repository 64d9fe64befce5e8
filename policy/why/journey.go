package why

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// course is one way that a connection can take. The node of each end may see another flow, where a Service is between them.
type course struct {
	from, to place
	out, in  policy.Flow
	via      *access
	sender   string         // the node from which it goes to the destination's
	dialed   netip.AddrPort // what the client connects to
	entry    string         // the node that translates dialed to the destination, if any
	world    policy.Cluster
	refused  map[policy.Name]string // of the World
	policy.Verdict
	heard policy.Domain // by which the sender's kernel knows the destination, as hear found
}

// Journey is the way that is shown, as far as it can be known without the nodes' agents.
type Journey struct {
	question     Question
	course       *course // nil: it ends before anything is sent
	end          []Station
	others       string
	unfit        map[string]string // of the World
	gaps         Gaps
	alternatives []course // from the same source to other pods
	attempt      *Ask     // the probe of a journey without a course
}

// most bounds the ways that the policies are asked about: many pods to many.
const most = 200

// Plan finds the way of a connection. An error says what in the question names nothing, or more than one thing.
func (w World) Plan(q Question) (Journey, error) {
	q.From, q.To = w.named(q.From), w.named(q.To)
	for _, t := range []Target{q.From, q.To} {
		if t.Address.IsLoopback() {
			return Journey{}, fmt.Errorf("%s is a loopback address: traffic to it never leaves the pod or node", t.Address)
		}
	}
	j := Journey{question: q, unfit: w.Unfit, gaps: w.Gaps}
	from, trouble, err := w.places(q.From)
	if err != nil {
		return j, err
	}
	if trouble != "" {
		return j.stopped(Source, trouble), nil
	}
	if isGroupAddress(q.To.Address) && slices.ContainsFunc(from, func(p place) bool { return p.pod != nil && !p.pod.HostNetwork }) {
		return j.stopped(Destination, fmt.Sprintf("Kith does not forward multicast or broadcast packets, such as those to %s", q.To.Address)), nil
	}
	all, kind, trouble, err := w.ways(q, from)
	if err != nil {
		return j, err
	}
	switch {
	case len(all) == 0:
		j.attempt = w.serviceAttempt(q, from)
		return j.stopped(kind, trouble), nil
	case all[0].from.node == "" && all[0].to.node == "":
		return j, fmt.Errorf("%s and %s are both outside the cluster", all[0].from, all[0].to)
	}
	return w.choose(j, all), nil
}

func isGroupAddress(a netip.Addr) bool {
	return a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255})
}

// ways is every way from some places to a target. Trouble says why there is none, and kind where the connection ends then.
func (w World) ways(q Question, from []place) (all []course, kind Kind, trouble string, err error) {
	if len(q.To.Resolved) > 0 {
		return w.straight(q, from)
	}
	if all := w.toHostPort(q, from); len(all) > 0 {
		return all, Balancing, "", nil
	}
	a, trouble, err := w.access(q.To, q.Port)
	switch {
	case err != nil:
		return nil, Balancing, "", err
	case a == nil:
		return w.straight(q, from)
	case trouble == "" && a.entrance == byOuter && from[0].node == "" && !a.OuterNearOnly:
		return nil, Balancing, "", fmt.Errorf("the load balancer of Service %s chooses a node, and pods see that node's address: trace a NodePort instead, such as node/NAME:%d", a.Service, a.port.Node)
	case trouble == "":
		for _, f := range from {
			some, why := w.through(*a, f)
			all = append(all, some...)
			trouble = why
		}
	}
	return all, Balancing, fmt.Sprintf("Service %s %s", a.Service, trouble), nil
}

// stopped is a journey that ends at once.
func (j Journey) stopped(at Kind, trouble string) Journey {
	j.end = []Station{{Kind: at, Verdict: Stops, Says: trouble}}
	return j
}

// straight is every way to what is no Service.
func (w World) straight(q Question, from []place) (all []course, kind Kind, trouble string, err error) {
	to, trouble, err := w.places(q.To)
	if err != nil || trouble != "" {
		return nil, Destination, trouble, err
	}
	for _, t := range to {
		port, err := q.Port.at(t)
		if err != nil {
			return nil, Destination, "", err
		}
		for _, f := range from {
			if f.address.Is4() != t.address.Is4() {
				continue
			}
			flow := policy.Flow{Source: f.address, Destination: t.address, Protocol: port.Protocol, Port: port.Number}
			all = append(all, course{from: f, to: t, out: flow, in: flow, sender: f.node, dialed: netip.AddrPortFrom(t.address, port.Number)})
		}
	}
	return all, Destination, "the source and destination have no IP family in common", nil
}

// at is the port's number and protocol at a place: the only one that the pod there declares, if none is named.
func (p Port) at(t place) (Port, error) {
	switch {
	case p.Protocol == icmp:
		return p, nil
	case p.Number > 0:
		p.Protocol = max(p.Protocol, identity.TCP)
		return p, nil
	case t.pod == nil:
		return p, fmt.Errorf("specify a port number for %s, such as %s:443/TCP", t.address, t.address)
	case p.Name == "" && len(t.pod.Ports) == 1:
		return Port{Number: t.pod.Ports[0].Number, Protocol: t.pod.Ports[0].Protocol}, nil
	}
	number, protocol, found := declared(*t.pod, p.Name, p.Protocol)
	if !found || p.Name == "" {
		return p, fmt.Errorf("specify a port of %s: it declares %s", t.pod, portsOf(*t.pod))
	}
	return Port{Number: number, Protocol: protocol}, nil
}

// choose has the policies decide every way, and takes the first that they stop, or else the first.
func (w World) choose(j Journey, all []course) Journey {
	of, stopped := fmt.Sprint(len(all)), 0
	if len(all) > most {
		all, of = all[:most], fmt.Sprint("the first ", most)
	}
	for i := range all {
		c := &all[i]
		c.refused = w.Refused
		c.decide(w.Cluster, j.question.To)
		if c.Allowed {
			continue
		}
		if stopped++; stopped == 1 {
			j.course = c
		}
	}
	if j.course == nil {
		j.course = &all[0]
	}
	for _, c := range all {
		if c.from.address == j.course.from.address && c.to.address != j.course.to.address && c.to.node != "" {
			j.alternatives = append(j.alternatives, c)
		}
	}
	if len(all) > 1 {
		j.others = fmt.Sprintf("one of %s paths, of which the policies deny %d", of, stopped)
	}
	return j
}

// Alternatives returns the journeys from the same source to the other pods that the destination stands for.
func (j Journey) Alternatives() []Journey {
	all := make([]Journey, len(j.alternatives))
	for i := range all {
		all[i] = j
		all[i].course = &j.alternatives[i]
	}
	return all
}

// decide asks for both ends. A domain name is taken to be known: the pod asks for it before it sends anything.
func (c *course) decide(world policy.Cluster, to Target) {
	for _, f := range []*policy.Flow{&c.out, &c.in} {
		if f.Protocol == icmp && f.Destination.Is6() {
			f.Protocol = icmpv6
		}
	}
	if name := c.domain(to); name != "" && c.from.pod != nil {
		world = c.answered(world, policy.MakeDomain(name))
	}
	c.world = world
	c.Verdict = policy.Decide(world, c.out)
	if c.in != c.out {
		c.Ingress = policy.Decide(world, c.in).Ingress
		c.Allowed = c.Egress.Allowed && c.Ingress.Allowed
	}
}

// Ask is a question for a node's agent.
type Ask struct {
	Node string
	Flow agentapi.Flow
}

// Answer is what became of it.
type Answer struct {
	// Error says why the agent does not answer.
	Error   string
	Report  *agentapi.Report
	Passage *agentapi.Passage
	// Flows are the node's last records of such a connection.
	Flows []flow.Record
}

// Asks are the questions that the journey has for agents: one for each node on the path, in order.
func (j Journey) Asks() []Ask {
	c := j.course
	if c == nil {
		return nil
	}
	var all []Ask
	ask := func(node string, f policy.Flow) {
		a := Ask{node, asked(f)}
		if node == c.entry {
			a.Flow.Via = c.dialed
		}
		all = append(all, a)
	}
	if c.from.node != "" {
		ask(c.from.node, c.out)
	}
	if c.relayed() {
		f := c.in
		f.Source = c.from.address
		ask(c.entry, f)
	}
	if c.to.node != "" && (c.to.node != c.from.node || c.in != c.out) {
		ask(c.to.node, c.in)
	}
	return all
}

// relayed reports whether a node without either end forwards the connection from its NodePort.
func (c *course) relayed() bool {
	return c.entry != "" && c.entry != c.from.node && c.entry != c.to.node
}

func asked(f policy.Flow) agentapi.Flow {
	return agentapi.Flow{Source: f.Source, Destination: f.Destination, Protocol: uint8(f.Protocol), Port: f.Port}
}

// Flow is the connection that a question names by two addresses and a number: what a node's agent can be asked.
func (q Question) Flow() (f agentapi.Flow, ok bool) {
	port, err := q.Port.at(place{address: q.To.Address})
	ok = q.From.Address.IsValid() && q.To.Address.IsValid() && err == nil
	if port.Protocol == icmp && q.To.Address.Is6() {
		port.Protocol = icmpv6
	}
	return agentapi.Flow{Source: q.From.Address, Destination: q.To.Address, Protocol: uint8(port.Protocol), Port: port.Number}, ok
}
