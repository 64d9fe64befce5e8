package diff

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// verdictChange is a change from allowed to denied or the reverse. It holds the causes before and after the change, and
// all the port ranges that change for those causes.
type verdictChange struct {
	direction       policy.Direction
	decisionChanges []DecisionChange
	ports           []PortRange
	allowed         bool
	key             string
	id              int32 // index into differ.changes
}

// PortRange is an inclusive port range of one protocol. Protocol 0 represents all protocols without ports.
type PortRange struct {
	Protocol    identity.Protocol
	First, Last uint16
}

// portInterval is a range of encoded protocol and port positions (see numProtocolSlots) in which all four causes are
// constant: ingress and egress, before and after the change.
type portInterval struct {
	from, to uint32 // to is exclusive
	causeIDs [4]int32
}

// compareProfiles returns the verdict changes between two endpoints. profileIDs identifies four port profiles (the
// decisions for all ports): ingress and egress before the change, then ingress and egress after the change.
func (d *differ) compareProfiles(profileIDs [4]int32) []*verdictChange {
	if profileIDs[0] == profileIDs[2] && profileIDs[1] == profileIDs[3] {
		return nil
	}
	if known, ok := d.changesByProfiles[profileIDs]; ok {
		return known
	}
	var order []*verdictChange
	changesByKey := map[string]*verdictChange{}
	for _, s := range d.splitPortAxis(profileIDs) {
		change, known := d.changeByCauses[s.causeIDs]
		if !known {
			change = d.changeForCauses(s.causeIDs)
			d.changeByCauses[s.causeIDs] = change
		}
		if change == nil {
			continue
		}
		same := changesByKey[change.key]
		if same == nil {
			fresh := *change
			same = &fresh
			changesByKey[change.key] = same
			order = append(order, same)
		}
		same.ports = appendPortRange(same.ports, s)
	}
	for i, found := range order {
		key := fmt.Sprint(found.key, found.ports)
		if d.uniqueChanges[key] == nil {
			found.key, found.id = key, int32(len(d.changes))
			d.changes = append(d.changes, found)
			d.uniqueChanges[key] = found
		}
		order[i] = d.uniqueChanges[key]
	}
	d.changesByProfiles[profileIDs] = order
	return order
}

// splitPortAxis divides all protocols and ports into intervals in which each of the four port profiles has a constant
// cause.
func (d *differ) splitPortAxis(profileIDs [4]int32) []portInterval {
	var starts []uint32
	for _, p := range profileIDs {
		for _, segment := range d.profileTable.profiles[p] {
			starts = append(starts, segment.start)
		}
	}
	for protocol := range uint32(numProtocolSlots) {
		starts = append(starts, protocol<<16)
	}
	slices.Sort(starts)
	starts = append(slices.Compact(starts), (numProtocolSlots-1)<<16+1)
	out := make([]portInterval, len(starts)-1)
	for i := range out {
		out[i] = portInterval{from: starts[i], to: starts[i+1]}
		for n, p := range profileIDs {
			for _, segment := range d.profileTable.profiles[p] {
				if segment.start <= starts[i] {
					out[i].causeIDs[n] = segment.causeID
				}
			}
		}
	}
	return out
}

// changeForCauses returns the verdictChange, without ports, for the ingress and egress cause IDs before and after. It
// returns nil if the verdict is unchanged.
func (d *differ) changeForCauses(causes [4]int32) *verdictChange {
	var c [4]Cause
	for i, id := range causes {
		c[i] = d.profileTable.causes[id]
	}
	before, after := c[0].Allowed && c[1].Allowed, c[2].Allowed && c[3].Allowed
	if before == after {
		return nil
	}
	out := &verdictChange{allowed: after}
	for direction := range 2 {
		if old, later := c[direction], c[2+direction]; old.Allowed != later.Allowed {
			out.decisionChanges = append(out.decisionChanges, DecisionChange{policy.Direction(direction), old, later})
		}
	}
	out.direction = out.decisionChanges[0].Direction
	out.key = fmt.Sprint(out.decisionChanges)
	return out
}

// appendPortRange appends the ports of s to all, merging them with the last range if they are adjacent.
func appendPortRange(all []PortRange, s portInterval) []PortRange {
	r := PortRange{First: uint16(s.from), Last: uint16(s.to - 1)}
	if s.from < (numProtocolSlots-1)<<16 {
		r.Protocol = protocolAt(s.from)
	}
	if n := len(all) - 1; n >= 0 && all[n].Protocol == r.Protocol && uint32(all[n].Last)+1 == uint32(r.First) {
		all[n].Last = r.Last
		return all
	}
	return append(all, r)
}
