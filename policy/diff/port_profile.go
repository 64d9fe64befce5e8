package diff

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// numProtocolSlots is the number of protocol slots on the port axis. The port axis maps every protocol and port to one
// integer position, slot<<16 | port. Slots 0 to 2 are TCP, UDP and SCTP. The last slot has a single position, which
// represents all other protocols.
const numProtocolSlots = 4

func protocolSlot(p identity.Protocol) uint32 {
	switch p {
	case identity.TCP:
		return 0
	case identity.UDP:
		return 1
	case identity.SCTP:
		return 2
	}
	return numProtocolSlots - 1
}

// protocolAt returns the protocol at a position on the port axis. ICMP represents the protocols without ports.
func protocolAt(position uint32) identity.Protocol {
	return [numProtocolSlots]identity.Protocol{identity.TCP, identity.UDP, identity.SCTP, 1}[position>>16]
}

// portSpan returns the positions of a port range on the port axis.
func portSpan(p identity.Protocol, first, last uint16) span {
	return span{protocolSlot(p)<<16 | uint32(first), protocolSlot(p)<<16 + uint32(last) + 1}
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

// portSegment is an interval of the port axis in which the decision has the same cause. The interval runs from start to
// the start of the next segment.
type portSegment struct {
	start   uint32
	causeID int32
}

// profileTable interns causes and port profiles, so that they can be compared by ID. A port profile is a []portSegment
// that gives the ingress or egress decision, with its cause, for every port.
type profileTable struct {
	causes     []Cause
	causeIDs   map[Cause]int32
	profiles   [][]portSegment
	profileIDs map[string]int32
}

func newProfileTable() *profileTable {
	n := &profileTable{causeIDs: map[Cause]int32{}, profileIDs: map[string]int32{}}
	n.internProfile([]portSegment{{0, n.internCause(Cause{Allowed: true})}})
	n.internProfile([]portSegment{{0, n.internCause(Cause{Absent: true})}})
	return n
}

// allowAllProfile is the ID of the port profile that allows every port. It is used for endpoints that are not pods,
// because no policy applies to them.
const allowAllProfile = 0

// absentProfile is the ID of the port profile used before the change if the source or destination pod does not exist
// yet.
const absentProfile = 1

func (t *profileTable) internCause(c Cause) int32 {
	id, known := t.causeIDs[c]
	if !known {
		id = int32(len(t.causes))
		t.causes = append(t.causes, c)
		t.causeIDs[c] = id
	}
	return id
}

func (t *profileTable) internProfile(segments []portSegment) int32 {
	var key []byte
	for _, p := range segments {
		key = binary.BigEndian.AppendUint64(key, uint64(p.start)<<32|uint64(p.causeID))
	}
	id, known := t.profileIDs[string(key)]
	if !known {
		id = int32(len(t.profiles))
		t.profiles = append(t.profiles, segments)
		t.profileIDs[string(key)] = id
	}
	return id
}

// nodeRelation specifies whether a node peer is the subject pod's own node.
type nodeRelation uint8

const (
	onOtherNode      nodeRelation = iota // the subject runs on another node
	onPeerNode                           // the subject runs on the peer node
	onUnknownNode                        // the subject's node is unknown
	numNodeRelations = 3
)

type profileRowKey struct {
	direction   policy.Direction
	policySetID int32
	relation    nodeRelation
	namedPorts  string
	namespace   string // the subject's, if the policies compare it with the peer's
}

// profileRow caches the port profiles between a subject and its peers.
type profileRow struct {
	peerClasses []int32 // the result of snapshot.peerClasses
	profileIDs  []int32 // by number in peerClasses; noIndex until the profile is needed
}

// profileID returns the ID of the port profile between a subject pod class and a peer class.
func (sn *snapshot) profileID(subject, peer int32, d policy.Direction, r nodeRelation) int32 {
	row := sn.profileRow(subject, d, r)
	id := &row.profileIDs[row.peerClasses[peer]]
	if *id == noIndex {
		*id = sn.evaluatePair(pairQuery{sn.classes[subject], sn.classes[peer], d, r})
	}
	return *id
}

// profileRow returns the row of a subject pod class. Subjects with the same policies share a row.
func (sn *snapshot) profileRow(subject int32, d policy.Direction, r nodeRelation) *profileRow {
	ac := sn.classes[subject]
	if ac.profileRows[d][r] != nil {
		return ac.profileRows[d][r]
	}
	s := sn.policySets[d][ac.policySetIDs[d]]
	key := profileRowKey{direction: d, policySetID: ac.policySetIDs[d], relation: r}
	if d == policy.Ingress && len(s.namedPorts) > 0 {
		key.namedPorts = ac.namedPorts
	}
	if s.comparesNamespaces {
		key.namespace = ac.pod.Namespace
	}
	row, known := sn.profileRows[key]
	if !known {
		classes := sn.peerClasses(s, d, key.namespace)
		row = &profileRow{classes, slices.Repeat([]int32{noIndex}, int(slices.Max(classes))+1)}
		sn.profileRows[key] = row
	}
	ac.profileRows[d][r] = row
	return row
}

// peerClasses merges the address classes that the policies in s cannot distinguish as peers. It returns a number for
// each address class, and merged classes have the same number. The pods of subjectNamespace, if it is
// set, are kept apart from other pods.
func (sn *snapshot) peerClasses(s *policySet, d policy.Direction, subjectNamespace string) []int32 {
	out := slices.Clone(sn.baseClasses(baseClassKey{d, len(s.namedPorts) > 0, subjectNamespace}))
	next := slices.Max(out) + 1
	for _, p := range s.peerIDs { // each peer splits the classes that it matches from the others with their number
		split := map[classMatch]int32{}
		for _, m := range sn.matchesByPeer[p] {
			part := classMatch{out[m.classID], m.bits}
			if split[part] == 0 {
				split[part], next = next, next+1
			}
			out[m.classID] = split[part]
		}
	}
	return out
}

type baseClassKey struct {
	direction        policy.Direction
	hasNamedPorts    bool
	subjectNamespace string
}

// baseClasses is like peerClasses for policies without peers. The caller must not modify the result.
func (sn *snapshot) baseClasses(k baseClassKey) []int32 {
	if known, ok := sn.baseClassCache[k]; ok {
		return known
	}
	out, numbers := make([]int32, len(sn.classes)), map[string]int32{}
	var key []byte
	for i, ac := range sn.classes {
		var sameNamespace byte
		if ac.pod != nil && ac.pod.Namespace == k.subjectNamespace {
			sameNamespace = 1
		}
		key = append(key[:0], byte(ac.endpointType), ac.roleFlags, sameNamespace)
		if k.direction == policy.Egress {
			key = append(append(key, byte(len(ac.apiServerPorts))), ac.apiServerPorts...)
		}
		if k.direction == policy.Egress && k.hasNamedPorts {
			key = append(key, ac.namedPorts...)
		}
		n, known := numbers[string(key)]
		if !known {
			n = int32(len(numbers))
			numbers[string(key)] = n
		}
		out[i] = n
	}
	sn.baseClassCache[k] = out
	return out
}

// pairQuery holds the arguments for evaluating the ingress or egress decision between a subject pod class and a peer
// class.
type pairQuery struct {
	subject, peer *addrClass
	direction     policy.Direction
	relation      nodeRelation
}

// evaluatePair runs policy.Decide for q on all ports and returns the profile ID.
func (sn *snapshot) evaluatePair(q pairQuery) int32 {
	s := sn.policySets[q.direction][q.subject.policySetIDs[q.direction]]
	c, f := q.minimalCluster(s)
	c.APIServer = sn.cluster.APIServer
	c.Namespaces = append(c.Namespaces, sn.namespaces[q.subject.pod.Namespace])
	if q.peer.pod != nil {
		c.Namespaces = append(c.Namespaces, sn.namespaces[q.peer.pod.Namespace])
	}
	destination := q.subject.pod
	if q.direction == policy.Egress {
		destination = q.peer.pod
	}
	return sn.buildProfile(s, destination, func(protocol identity.Protocol, port uint16) policy.Decision {
		f.Protocol, f.Port = protocol, port
		if v := policy.Decide(c, f); q.direction == policy.Egress {
			return v.Egress
		} else {
			return v.Ingress
		}
	})
}

// buildProfile builds the port profile for the policies in s and returns its ID. It calls decide once for each interval
// between the boundaries of the rules' port ranges, and once for all ports outside those ranges.
func (sn *snapshot) buildProfile(s *policySet, destination *identity.Pod, decide func(identity.Protocol, uint16) policy.Decision) int32 {
	ranges := slices.Clone(s.numberedPorts)
	for _, p := range s.namedPorts {
		if destination == nil { // it may be an unknown pod, on which a Deny rule's named port matches any port
			ranges = append(ranges, portSpan(p.Protocol, 0, 65535))
			continue
		}
		for _, n := range identity.PortNumbers(destination.Ports, p.Protocol, p.Name) {
			ranges = append(ranges, portSpan(p.Protocol, n, n))
		}
	}
	starts := []uint32{0}
	for _, r := range ranges {
		starts = append(starts, r.first, r.end)
	}
	const withoutPorts = (numProtocolSlots - 1) << 16 // no port range matches this position
	mentioned, otherCause := newSpanSet(ranges), sn.internDecisionCause(decide(protocolAt(withoutPorts), 0))
	var segments []portSegment
	for _, from := range slices.Compact(sortInPlace(starts)) {
		cause := otherCause
		if mentioned.contains(from) {
			cause = sn.internDecisionCause(decide(protocolAt(from), uint16(from)))
		}
		if len(segments) == 0 || segments[len(segments)-1].causeID != cause {
			segments = append(segments, portSegment{from, cause})
		}
	}
	return sn.profileTable.internProfile(segments)
}

func (sn *snapshot) internDecisionCause(d policy.Decision) int32 {
	c := Cause{Allowed: d.Allowed, Tier: d.Tier, Policy: d.Policy, Rule: d.Rule}
	if !d.Allowed && d.Policy == (policy.Name{}) {
		c.IsolatedBy = unnamedPolicies
	}
	return sn.profileTable.internCause(c)
}

// subjectPlaceholderAddr returns a dummy IP for the subject pod, in the same family as other. The value does not affect
// the result, because rules never match on the subject's IP, and no real endpoint uses it.
func subjectPlaceholderAddr(other netip.Addr) netip.Addr {
	if other.Is4() {
		return netip.AddrFrom4([4]byte{0, 0, 0, 1})
	}
	return netip.AddrFrom16([16]byte{0: 1, 15: 1})
}

// minimalCluster returns the flow between the query's endpoints, and a cluster with only the objects needed to evaluate
// it.
func (q pairQuery) minimalCluster(s *policySet) (policy.Cluster, policy.Flow) {
	c := policy.Cluster{Policies: s.policies}
	at := subjectPlaceholderAddr(q.peer.address)
	subject := *q.subject.pod
	subject.Name, subject.Addresses = "subject", []netip.Addr{at}
	c.Pods = append(c.Pods, subject)
	switch q.peer.endpointType {
	case Pod:
		other := *q.peer.pod
		other.Name, other.Addresses = "other", []netip.Addr{q.peer.address}
		c.Pods = append(c.Pods, other)
	case Domain:
		c.DNSAnswers = []policy.DNSAnswer{{Pod: subject.Key(), Name: q.peer.domain, Address: q.peer.address}}
	case Node:
		subjectCIDRs, node := []netip.Prefix{netip.PrefixFrom(at, at.BitLen())}, *q.peer.node
		switch q.relation {
		case onOtherNode:
			c.Nodes = append(c.Nodes, policy.Node{Name: "\x01", PodCIDRs: subjectCIDRs})
		case onPeerNode:
			node.PodCIDRs = append(subjectCIDRs, node.PodCIDRs...)
		}
		c.Nodes = append(c.Nodes, node)
	}
	if q.direction == policy.Egress {
		return c, policy.Flow{Source: at, Destination: q.peer.address}
	}
	return c, policy.Flow{Source: q.peer.address, Destination: at}
}
