package diff

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// groupList is a set of endpoint groups.
type groupList struct {
	ids []int32 // sorted indexes into all
	all []*endpointGroup
}

func (l groupList) contains(e *Endpoint) bool {
	_, found := slices.BinarySearch(l.ids, e.groupID)
	return found
}

func (l groupList) containsFunc(matches func(*Endpoint) bool) bool {
	return slices.ContainsFunc(l.ids, func(id int32) bool { return slices.ContainsFunc(l.all[id].members, matches) })
}

func (l groupList) firstName() string {
	if len(l.ids) == 0 {
		return ""
	}
	return l.all[l.ids[0]].members[0].Name
}

// compare orders lines by subject, direction, new verdict (denied first) and peer.
func (l Line) compare(m Line) int {
	verdict := func(l Line) int {
		if l.Allowed {
			return 1
		}
		return 0
	}
	order := cmp.Or(
		strings.Compare(l.subjects.firstName(), m.subjects.firstName()), cmp.Compare(l.Direction, m.Direction), cmp.Compare(verdict(l), verdict(m)),
		strings.Compare(l.peers.firstName(), m.peers.firstName()), cmp.Compare(l.PeerRelation, m.PeerRelation), strings.Compare(l.Family, m.Family),
	)
	if order != 0 {
		return order
	}
	return cmp.Or(strings.Compare(fmt.Sprint(l.Ports, l.DecisionChanges), fmt.Sprint(m.Ports, m.DecisionChanges)), cmp.Compare(len(l.subjects.ids), len(m.subjects.ids)))
}

func (l Line) hasOneSubject() bool {
	return len(l.subjects.ids) == 1 && len(l.subjects.all[l.subjects.ids[0]].members) == 1
}

// hasPort reports whether the line covers the given protocol and port.
func (l Line) hasPort(p identity.Protocol, port uint16) bool {
	slot := protocolSlot(p)
	return slices.ContainsFunc(l.Ports, func(r PortRange) bool {
		if r.Protocol == 0 {
			return slot == numProtocolSlots-1
		}
		return r.Protocol == p && r.First <= port && port <= r.Last
	})
}

// Flow is a connection between two endpoints of a Result.
type Flow struct {
	From, To *Endpoint
	Protocol identity.Protocol
	Port     uint16
	Family   string
}

// covers reports whether the line covers f.
func (l Line) covers(f Flow) bool {
	subject, other := f.To, f.From
	if l.Direction == policy.Egress {
		subject, other = f.From, f.To
	}
	if !l.subjects.contains(subject) || l.Family != "" && l.Family != f.Family || !l.hasPort(f.Protocol, f.Port) {
		return false
	}
	if subject == other || l.PeerRelation == SamePod {
		return subject == other && l.PeerRelation == SamePod
	}
	return l.peers.contains(other) && l.matchesRelation(subject, other)
}

// externalEndpoint returns the narrowest external CIDR endpoint that contains a, or nil. For an IP of the API server,
// it returns the endpoint of type APIServer, if there is one.
func (r Result) externalEndpoint(a netip.Addr) *Endpoint {
	var found *Endpoint
	for _, e := range r.Endpoints {
		if e.Type == APIServer && e.Address == a {
			return e
		}
		if e.Type == Network && e.prefix.Contains(a) && (found == nil || found.prefix.Bits() < e.prefix.Bits()) {
			found = e
		}
	}
	return found
}

// matchesRelation reports whether the pod subject has the relation to other that l.PeerRelation requires, for example
// that other is the pod's own node. Only node endpoints are restricted.
func (l Line) matchesRelation(subject, other *Endpoint) bool {
	if other.Type != Node {
		return true
	}
	f := familyIndex(other.Address)
	onNode := [numVersions]bool{subject.nodeIDs[0][f] == other.nodeIDs[0][f], subject.nodeIDs[1][f] == other.nodeIDs[1][f]}
	return onNode == [numVersions]bool{l.PeerRelation == OwnNode || l.PeerRelation == OwnNodeBefore, l.PeerRelation == OwnNode || l.PeerRelation == OwnNodeAfter}
}
