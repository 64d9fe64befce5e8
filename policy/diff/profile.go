package diff

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// numProtocolSlots is the number of slots on the port axis, which orders all ports as slot<<16 | port. The slots are
// TCP, UDP, SCTP, and a last one with a single position for all other protocols.
const protocols = 4

func placeOf(p identity.Protocol) uint32 {
	switch p {
	case identity.TCP:
		return 0
	case identity.UDP:
		return 1
	case identity.SCTP:
		return 2
	}
	return protocols - 1
}

// protocolAt returns the protocol at a position on the port axis. ICMP represents the protocols without ports.
func protocolAt(place uint32) identity.Protocol {
	return [protocols]identity.Protocol{identity.TCP, identity.UDP, identity.SCTP, 1}[place>>16]
}

// portBoundaries returns the positions on the port axis where a port range starts and ends (exclusive).
func around(p identity.Protocol, first, last uint16) []uint32 {
	return []uint32{placeOf(p)<<16 | uint32(first), placeOf(p)<<16 + uint32(last) + 1}
}

// Cause is the reason why a flow is allowed or denied in one direction.
type Cause struct {
	Allowed bool
	Tier    string      // deciding tier; empty if no tier decides
	Policy  policy.Name // policy of the deciding rule
	Rule    int
	// IsolatedBy is a comma-separated list of the NetworkPolicies that isolate the pod, if none of their rules allows
	// the flow.
	IsolatedBy string
	// Absent is true if the source or destination pod does not exist in this version.
	Absent bool
}

// String returns a human-readable explanation.
func (c Cause) String() string {
	switch {
	case c.Absent:
		return "the new workload did not exist"
	case c.IsolatedBy != "":
		return "no rule of " + c.IsolatedBy + " allows it"
	case c.Policy == (policy.Name{}):
		return "no policy denies it"
	case c.Allowed:
		return fmt.Sprintf("rule %d of %s allows it", c.Rule, c.Policy)
	}
	return fmt.Sprintf("rule %d of %s denies it", c.Rule, c.Policy)
}

// portSegment is the start of an interval on the port axis in which a decision has one cause. It extends to the next
// segment.
type piece struct {
	from  uint32
	cause int32
}

// profileTable interns causes and port profiles, so that they can be compared by ID. A port profile lists the causes of
// one direction's decision for all ports.
type interned struct {
	causes   []Cause
	causeIDs map[Cause]int32
	profiles [][]piece
	known    map[string]int32
}

func newInterned() *interned {
	n := &interned{causeIDs: map[Cause]int32{}, known: map[string]int32{}}
	n.profile([]piece{{0, n.cause(Cause{Allowed: true})}})
	n.profile([]piece{{0, n.cause(Cause{Absent: true})}})
	return n
}

// allowAllProfile is the profile ID for an endpoint that is not a pod, to which no policy applies.
const open = 0

// absentProfile is the profile ID for a connection whose source or destination does not exist yet.
const absent = 1

func (n *interned) cause(c Cause) int32 {
	id, known := n.causeIDs[c]
	if !known {
		id = int32(len(n.causes))
		n.causes = append(n.causes, c)
		n.causeIDs[c] = id
	}
	return id
}

func (n *interned) profile(pieces []piece) int32 {
	var key []byte
	for _, p := range pieces {
		key = binary.BigEndian.AppendUint64(key, uint64(p.from)<<32|uint64(p.cause))
	}
	id, known := n.known[string(key)]
	if !known {
		id = int32(len(n.profiles))
		n.profiles = append(n.profiles, pieces)
		n.known[string(key)] = id
	}
	return id
}

// nodeRelation specifies whether a node peer is the subject pod's own node.
type relation uint8

const (
	another   relation = iota // the subject runs on another node
	its                       // the subject runs on the peer node
	homeless                  // the subject's node is unknown
	relations = 3
)

type rowKey struct {
	direction policy.Direction
	set       int32
	relation  relation
	ports     string
}

// profileRow returns the subject's profile ID toward every address class. Subjects with the same policies share a row.
func (w *world) row(subject int32, d policy.Direction, r relation) []int32 {
	l := w.looks[subject]
	if l.rows[d][r] != nil {
		return l.rows[d][r]
	}
	s := w.sets[d][l.sets[d]]
	key := rowKey{direction: d, set: l.sets[d], relation: r}
	if d == policy.Ingress && len(s.named) > 0 {
		key.ports = l.ports
	}
	row, known := w.rows[key]
	if !known {
		row = make([]int32, len(w.looks))
		answers := map[int32]int32{}
		for i, class := range w.classes(s, d) {
			if r == its && w.looks[i].sort != Node {
				continue
			}
			answer, asked := answers[class]
			if !asked {
				answer = w.ask(question{l, w.looks[i], d, r})
				answers[class] = answer
			}
			row[i] = answer
		}
		w.rows[key] = row
	}
	l.rows[d][r] = row
	return row
}

// peerClasses assigns a number to each address class. Classes with the same number are indistinguishable to the
// policies in s.
func (w *world) classes(s *set, d policy.Direction) []int32 {
	out, numbers := make([]int32, len(w.looks)), map[string]int32{}
	var key []byte
	for i, l := range w.looks {
		key = append(key[:0], byte(l.sort), l.role)
		for _, p := range s.peers {
			key = append(key, l.sees[p])
		}
		if d == policy.Egress && len(s.named) > 0 {
			key = append(key, l.ports...)
		}
		n, known := numbers[string(key)]
		if !known {
			n = int32(len(numbers))
			numbers[string(key)] = n
		}
		out[i] = n
	}
	return out
}

// pairQuery specifies an evaluation of one direction for all flows between two address classes.
type question struct {
	subject, other *look
	direction      policy.Direction
	relation       relation
}

// evaluatePair runs policy.Decide for q on all ports and returns the profile ID.
func (w *world) ask(q question) int32 {
	s := w.sets[q.direction][q.subject.sets[q.direction]]
	c, f := q.part(s)
	c.Namespaces = append(c.Namespaces, w.spaces[q.subject.pod.Namespace])
	if q.other.pod != nil {
		c.Namespaces = append(c.Namespaces, w.spaces[q.other.pod.Namespace])
	}
	destination := q.subject.pod
	if q.direction == policy.Egress {
		destination = q.other.pod
	}
	return w.profile(s, destination, func(protocol identity.Protocol, port uint16) policy.Decision {
		f.Protocol, f.Port = protocol, port
		if v := policy.Decide(c, f); q.direction == policy.Egress {
			return v.Egress
		} else {
			return v.Ingress
		}
	})
}

// buildProfile calls decide once for each interval of the port axis in which the decision of s is constant, and returns
// the profile ID.
func (w *world) profile(s *set, destination *identity.Pod, decide func(identity.Protocol, uint16) policy.Decision) int32 {
	starts := s.starts
	if len(s.named) > 0 && destination != nil {
		starts = slices.Clone(starts)
		for _, p := range s.named {
			for _, n := range identity.PortNumbers(destination.Ports, p.Protocol, p.Name) {
				starts = append(starts, around(p.Protocol, n, n)...)
			}
		}
		slices.Sort(starts)
		starts = slices.Compact(starts)
	}
	unnamed := int32(none) // cached cause for protocols that no rule mentions
	var pieces []piece
	for _, from := range starts {
		if from > (protocols-1)<<16 {
			break
		}
		cause, named := unnamed, s.mentioned[from>>16]
		if named || unnamed == none {
			place := from
			if !named {
				place = (protocols - 1) << 16
			}
			cause = w.cause(s, decide(protocolAt(place), uint16(place)))
		}
		if !named {
			unnamed = cause
		}
		if len(pieces) == 0 || pieces[len(pieces)-1].cause != cause {
			pieces = append(pieces, piece{from, cause})
		}
	}
	return w.interned.profile(pieces)
}

func (w *world) cause(s *set, d policy.Decision) int32 {
	c := Cause{Allowed: d.Allowed, Tier: d.Tier, Policy: d.Policy, Rule: d.Rule}
	if !d.Allowed && d.Policy == (policy.Name{}) {
		c.IsolatedBy = s.isolatedBy
	}
	return w.interned.cause(c)
}

// subjectPlaceholderAddr returns the IP that the subject gets during evaluation, in the family of other. Rules never
// match the subject's IP, and no real endpoint has this one.
func subjectAt(other netip.Addr) netip.Addr {
	if other.Is4() {
		return netip.AddrFrom4([4]byte{0, 0, 0, 1})
	}
	return netip.AddrFrom16([16]byte{0: 1, 15: 1})
}

// minimalCluster returns the flow between the query's endpoints, and a cluster with only the objects needed to evaluate
// it.
func (q question) part(s *set) (policy.Cluster, policy.Flow) {
	c := policy.Cluster{Policies: s.policies}
	at := subjectAt(q.other.address)
	subject := *q.subject.pod
	subject.Name, subject.Addresses = "subject", []netip.Addr{at}
	c.Pods = append(c.Pods, subject)
	switch q.other.sort {
	case Pod:
		other := *q.other.pod
		other.Name, other.Addresses = "other", []netip.Addr{q.other.address}
		c.Pods = append(c.Pods, other)
	case Domain:
		c.Answers = []policy.Answer{{Pod: subject.Key(), Name: q.other.name, Address: q.other.address}}
	case Node:
		home, node := []netip.Prefix{netip.PrefixFrom(at, at.BitLen())}, *q.other.node
		switch q.relation {
		case another:
			c.Nodes = append(c.Nodes, policy.Node{Name: "\x01", PodCIDRs: home})
		case its:
			node.PodCIDRs = append(home, node.PodCIDRs...)
		}
		c.Nodes = append(c.Nodes, node)
	}
	if q.direction == policy.Egress {
		return c, policy.Flow{Source: at, Destination: q.other.address}
	}
	return c, policy.Flow{Source: q.other.address, Destination: at}
}
