package egress

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
)

// MaxObjects limits the accepted objects, so that a node's report fits in one packet.
const MaxObjects = 500

// Resolve sorts objects oldest first, rejects those that conflict with an older one, and sets Object.Group.
func Resolve(objects []Object) []Object {
	all := slices.SortedFunc(slices.Values(objects), func(a, b Object) int { return cmp.Or(a.Created.Compare(b.Created), cmp.Compare(a.Name, b.Name)) })
	for i := range all {
		switch o := &all[i]; {
		case !o.Accepted():
		case i >= MaxObjects:
			o.Reason, o.Message = ReasonTooMany, fmt.Sprintf("there are %d older EgressGateways, and the limit is %d; merge or delete some", i, MaxObjects)
		default:
			joinOverlapping(all[:i+1])
		}
	}
	return all
}

// joinOverlapping puts the last object and all groups that it overlaps into one group, or rejects it.
func joinOverlapping(all []Object) {
	o := &all[len(all)-1]
	groups := map[string]bool{o.Name: true}
	for _, older := range all[:len(all)-1] {
		common, overlaps := firstOverlap(o.Destinations, older.Destinations)
		if !overlaps || !older.Accepted() {
			continue
		}
		if !slices.Equal(o.Nodes, older.Nodes) {
			o.Reason = ReasonConflict
			o.Message = fmt.Sprintf("the older EgressGateway %s also has the destination %s, with other nodes; "+
				"set spec.nodes to %v, or remove the overlap", older.Name, common, older.Nodes)
			return
		}
		groups[older.Group] = true
	}
	o.Group = o.Name
	oldest := ""
	for i := range all {
		if groups[all[i].Group] {
			oldest = cmp.Or(oldest, all[i].Name)
			all[i].Group = oldest
		}
	}
}

// Digest returns a hash that is equal on nodes that have the same versions of the resolved objects.
func Digest(objects []Object) string {
	hash := sha256.New()
	for _, o := range objects {
		fmt.Fprintln(hash, o.Name, o.UID, o.Generation)
	}
	return hex.EncodeToString(hash.Sum(nil)[:8])
}
