package diff

import (
	"encoding/binary"
	"slices"

	"github.com/kithnet/kith/policy"
)

// lineKey identifies an output line by everything except its subjects and peers. It has eight bytes without padding,
// because maps hash such keys fastest.
type lineKey struct {
	changeID int32 // index into differ.changes
	relation int16 // a PeerRelation
	family   int16 // IP family index, or noIndex for both families
}

// recordChanges stores the verdict changes for traffic from group a to group b. found is indexed by IP family. If both
// families have the same changes, they are stored once, without a family.
func (d *differ) recordChanges(a, b *endpointGroup, relation PeerRelation, found [2][]*verdictChange) {
	add := func(all []*verdictChange, family int16) {
		for _, i := range all {
			subject, other := b, a
			if i.direction == policy.Egress {
				subject, other = a, b
			}
			key := lineKey{i.id, int16(relation), family}
			peers := subject.peersByLine[key]
			if peers == nil {
				peers = new([]int32)
				subject.peersByLine[key] = peers
			}
			*peers = append(*peers, other.id)
		}
	}
	both := a.hasFamily(0) && b.hasFamily(0) && a.hasFamily(1) && b.hasFamily(1)
	if !both || slices.Equal(found[0], found[1]) {
		add(found[0], noIndex)
		if !both {
			add(found[1], noIndex)
		}
		return
	}
	add(found[0], 0)
	add(found[1], 1)
}

// buildLines returns the sorted entries of the diff. Groups of pods whose verdicts change in the same way, for traffic
// with the same peers, are merged into one Line.
func (d *differ) buildLines(g Grouping) []Line {
	type mergeKey struct {
		lineKey
		names   [2]isolationNames // by direction
		peerKey string
	}
	subjects, peers := map[mergeKey][]int32{}, map[string][]int32{}
	for _, subject := range d.endpointGroups {
		for key, all := range subject.peersByLine {
			change, s := d.changes[key.changeID], mergeKey{lineKey: key}
			s.names[policy.Ingress] = d.namesFor(change, policy.Ingress, subject.id)
			for clients, others := range d.splitPeers(change, subject.id, *all, g) {
				if PeerRelation(key.relation) == SamePod {
					others = nil
				}
				s.names[policy.Egress], s.peerKey = clients, encodeIDs(others)
				subjects[s], peers[s.peerKey] = append(subjects[s], subject.id), others
			}
		}
	}
	out := make([]Line, 0, len(subjects))
	for s, groupIDs := range subjects {
		change, others := d.changes[s.changeID], peers[s.peerKey]
		if len(groupIDs) == 1 && slices.Equal(groupIDs, others) && len(d.endpointGroups[groupIDs[0]].members) == 1 {
			continue // the group's only pod cannot be its own peer
		}
		out = append(out, Line{
			subjects: groupList{groupIDs, d.endpointGroups}, peers: groupList{others, d.endpointGroups},
			Direction: change.direction, PeerRelation: PeerRelation(s.relation), Family: familyName(int(s.family)),
			Ports: change.ports, Allowed: change.allowed, DecisionChanges: withNames(change.decisionChanges, s.names),
		})
	}
	slices.SortFunc(out, Line.compare)
	return out
}

func familyName(f int) string {
	if f == noIndex {
		return ""
	}
	return [2]string{"IPv4", "IPv6"}[f]
}

func encodeIDs(all []int32) string {
	b, _ := binary.Append(nil, binary.LittleEndian, all) // fails only for types without a fixed size
	return string(b)
}
