package diff

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// compare orders lines by subject, direction, new verdict (denied first) and peer.
func (l Line) compare(m Line) int {
	first := func(all []Group) string {
		if len(all) == 0 {
			return ""
		}
		return all[0][0].Name
	}
	verdict := func(l Line) int {
		if l.Allowed {
			return 1
		}
		return 0
	}
	return cmp.Or(
		strings.Compare(first(l.Subjects), first(m.Subjects)), cmp.Compare(l.Direction, m.Direction), cmp.Compare(verdict(l), verdict(m)),
		strings.Compare(first(l.Others), first(m.Others)), cmp.Compare(l.Place, m.Place), strings.Compare(l.Family, m.Family),
		strings.Compare(fmt.Sprint(l.Ports, l.Turns), fmt.Sprint(m.Ports, m.Turns)), cmp.Compare(len(l.Subjects), len(m.Subjects)),
	)
}

// Has reports whether the line covers the given protocol and port.
func (l Line) Has(p identity.Protocol, port uint16) bool {
	slot := protocolSlot(p)
	return slices.ContainsFunc(l.Ports, func(r Range) bool {
		if r.Protocol == 0 {
			return slot == numProtocolSlots-1
		}
		return r.Protocol == p && r.First <= port && port <= r.Last
	})
}

// Flow is a connection between two endpoints of a Result.
type Flow struct {
	From, To *End
	Protocol identity.Protocol
	Port     uint16
	Family   string
}

// Holds reports whether the line covers f.
func (l Line) Holds(f Flow) bool {
	subject, other := f.To, f.From
	if l.Direction == policy.Egress {
		subject, other = f.From, f.To
	}
	if _, ok := slices.BinarySearch(l.subjectGroupIDs, subject.groupID); !ok || l.Family != "" && l.Family != f.Family || !l.Has(f.Protocol, f.Port) {
		return false
	}
	if subject == other || l.Place == Itself {
		return subject == other && l.Place == Itself
	}
	_, ok := slices.BinarySearch(l.peerGroupIDs, other.groupID)
	return ok && l.matchesPlace(subject, other)
}

// Outside returns the narrowest external CIDR endpoint that contains a, or nil. For an IP of the API server, it
// returns the endpoint of type APIServer, if there is one.
func (r Result) Outside(a netip.Addr) *End {
	var found *End
	for _, e := range r.Ends {
		if e.Sort == APIServer && e.Address == a {
			return e
		}
		if e.Sort == Network && e.prefix.Contains(a) && (found == nil || found.prefix.Bits() < e.prefix.Bits()) {
			found = e
		}
	}
	return found
}

// Pairs iterates over the source and destination pairs that the line covers.
func (l Line) Pairs() iter.Seq2[*End, *End] {
	return func(yield func(*End, *End) bool) {
		for _, subjects := range l.Subjects {
			for _, subject := range subjects {
				if l.Place == Itself {
					if !yield(subject, subject) {
						return
					}
					continue
				}
				for _, others := range l.Others {
					for _, other := range others {
						if subject == other || !l.matchesPlace(subject, other) {
							continue
						}
						from, to := other, subject
						if l.Direction == policy.Egress {
							from, to = subject, other
						}
						if !yield(from, to) {
							return
						}
					}
				}
			}
		}
	}
}

// matchesPlace reports whether the pod subject has the relation to other that l.Place requires, for example that other
// is the pod's own node. Only node endpoints are restricted.
func (l Line) matchesPlace(subject, other *End) bool {
	if other.Sort != Node {
		return true
	}
	f := familyIndex(other.Address)
	onNode := [numVersions]bool{subject.nodeIDs[0][f] == other.nodeIDs[0][f], subject.nodeIDs[1][f] == other.nodeIDs[1][f]}
	return onNode == [numVersions]bool{l.Place == OwnNode || l.Place == FormerNode, l.Place == OwnNode || l.Place == LaterNode}
}
