package egress

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
)

// maxObjects limits the accepted objects, so that a node's report fits in one packet.
const maxObjects = 500

// comparePriority orders objects by ascending priority. Objects without one come last.
func comparePriority(a, b EgressGateway) int {
	unset := new(int32(MaxPriority + 1))
	return cmp.Compare(*cmp.Or(a.Priority, unset), *cmp.Or(b.Priority, unset))
}

// Resolve sorts objects by precedence: by priority, and then oldest first. It sets their groups and conflicts.
//
// Among objects of one priority, those with a conflict take their remaining destinations last. They would otherwise
// break an object that has no conflict.
func Resolve(objects []EgressGateway) []EgressGateway {
	all := slices.SortedFunc(slices.Values(objects), func(a, b EgressGateway) int {
		return cmp.Or(comparePriority(a, b), a.Created.Compare(b.Created), cmp.Compare(a.Name, b.Name))
	})
	var postponed []*EgressGateway
	for i := range all {
		switch o := &all[i]; {
		case !o.Accepted():
		case i >= maxObjects:
			o.Reason, o.Message = ReasonTooMany, fmt.Sprintf("%d EgressGateways take precedence, and the limit is %d; merge or delete some", i, maxObjects)
		default:
			if groups := findOverlaps(o, all); len(o.Conflicts) == 0 {
				join(o, groups, all)
			} else {
				postponed = append(postponed, o)
			}
		}
		if i+1 < len(all) && comparePriority(all[i], all[i+1]) == 0 {
			continue
		}
		for _, o := range postponed {
			if groups := findOverlaps(o, all); len(o.Routed()) > 0 {
				join(o, groups, all)
			} else {
				*o = o.ConflictingPart()
			}
		}
		postponed = nil
	}
	return all
}

// findOverlaps compares o with the objects that already have a group. It returns the groups that overlap o and have its
// nodes, and adds the overlaps with the others to o.Conflicts.
func findOverlaps(o *EgressGateway, all []EgressGateway) (groups []string) {
	for i := range all {
		other := &all[i]
		if _, overlaps := firstOverlap(o.Destinations, other.Destinations); !overlaps || other.Group == "" {
			continue
		}
		switch common := intersect(o.Destinations, other.Routed()); {
		case len(common) == 0:
		case slices.Equal(o.Nodes, other.Nodes):
			groups = append(groups, other.Group)
		default:
			o.Conflicts = subtract(slices.Concat(o.Conflicts, common), nil)
			o.ConflictMessage = cmp.Or(o.ConflictMessage, describeConflict(*o, *other, common[0]))
		}
	}
	return slices.Compact(groups)
}

// join merges o and the given groups into one, which is named after its first object.
func join(o *EgressGateway, groups []string, all []EgressGateway) {
	o.Group, groups = o.Name, append(groups, o.Name)
	first := ""
	for i := range all {
		if slices.Contains(groups, all[i].Group) {
			first = cmp.Or(first, all[i].Name)
			all[i].Group = first
		}
	}
}

func describeConflict(o, earlier EgressGateway, common netip.Prefix) string {
	reason := "has a lower spec.priority"
	if comparePriority(o, earlier) == 0 {
		reason = "is older, which spec.priority can override"
	}
	return fmt.Sprintf("the traffic to %s is dropped, because EgressGateway %s has that destination with other nodes, and %s; "+
		"set spec.nodes to %v, or remove the overlap", common, earlier.Name, reason, earlier.Nodes)
}

// digest returns a hash that is equal on nodes that have the same versions of the resolved objects.
func digest(objects []EgressGateway) string {
	hash := sha256.New()
	for _, o := range objects {
		fmt.Fprintln(hash, o.Name, o.UID, o.Generation)
	}
	return hex.EncodeToString(hash.Sum(nil)[:8])
}
