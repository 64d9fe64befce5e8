package identity

import (
	"hash/fnv"
	"net/netip"
)

// Assignment is the pod that a Table has for another node's IP. That node can verify it without the API server.
type Assignment struct {
	Address  netip.Addr
	UIDHash  uint64 // 64-bit FNV-1a of the pod's UID, or of the empty string if the IP was released
	Sequence uint64 // of the stored Announcement, or 0
}

// Assignments is the read-only part of a Table with which nodes repair lost announcements.
type Assignments interface {
	AssignmentsOn(nodes []string) map[string][]Assignment
	DisputedNodes(limit int) []string
	CheckAssignment(Assignment) (owner PodRef, wrong bool)
}

func hashUID(uid string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(uid))
	return h.Sum64()
}

// AssignmentsOn returns, by node, an Assignment for each IP of the given nodes' pods. It includes the IPs that an
// announcement has taken from a pod.
func (t *Table) AssignmentsOn(nodes []string) map[string][]Assignment {
	out := make(map[string][]Assignment, len(nodes))
	for _, node := range nodes {
		out[node] = nil
	}
	for a, r := range t.ownerByAddress {
		all, wanted := out[r.node.Value()]
		if !wanted {
			continue
		}
		stored, uid := t.announcementByIP[a], r.uid
		if stored.overrides(r) {
			uid = stored.pod.UID
		}
		assignment := Assignment{Address: a, UIDHash: hashUID(uid)}
		if stored.node == r.node {
			assignment.Sequence = stored.sequence
		}
		out[r.node.Value()] = append(all, assignment)
	}
	return out
}

// DisputedNodes returns up to limit arbitrary nodes that have an announcement that contradicts a pod's status.
func (t *Table) DisputedNodes(limit int) (nodes []string) {
	seen := map[string]bool{}
	for a, stored := range t.announcementByIP {
		if len(nodes) == limit {
			break
		}
		if stored.overrides(t.ownerByAddress[a]) && !seen[stored.node.Value()] {
			seen[stored.node.Value()] = true
			nodes = append(nodes, stored.node.Value())
		}
	}
	return nodes
}

// CheckAssignment reports whether another node's Assignment of one of this node's IPs is known to be wrong. If so,
// owner is the pod that has the IP, or zero if the IP is free. The table must have all pods and allocations.
func (t *Table) CheckAssignment(a Assignment) (owner PodRef, wrong bool) {
	owner, allocated := t.localAllocations[a.Address]
	if !allocated {
		// During a migration, the previous CNI plugin's pods run without an allocation.
		free := t.ownerByAddress[a.Address] == nil
		return PodRef{}, free && a.UIDHash != hashUID("")
	}
	if r := t.pods[owner.Pod]; r != nil && owner.UID == "" { // some runtimes do not pass the UID to CNI plugins
		owner.UID = r.uid
	}
	return owner, owner.UID != "" && a.UIDHash != hashUID(owner.UID)
}
