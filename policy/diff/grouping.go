package diff

import (
	"slices"

	"github.com/kithnet/kith/policy"
)

// Grouping says which connections share a Line.
type Grouping uint8

const (
	// ByCause gives every Line exact causes. If each of N workloads gets a first policy for both directions, that
	// takes N² Lines.
	ByCause Grouping = iota
	// ByServer also joins many clients whose causes differ only in the names of the policies that isolate them.
	ByServer
)

// maxNamedClients is the number of Lines that ByServer still keeps apart.
const maxNamedClients = 3

// unnamedPolicies is the Cause.IsolatedBy of every port profile, so that pods with different policies share profiles
// and verdict changes. It remains only in the Lines that ByServer has joined.
const unnamedPolicies = "the client's policies"

// isolationNames holds the values of Cause.IsolatedBy for one direction, by version.
type isolationNames [numVersions]string

// namesFor returns the policies that isolate a group, in the versions in which they cause change c in a direction.
func (d *differ) namesFor(c *verdictChange, direction policy.Direction, groupID int32) (names isolationNames) {
	for _, t := range c.decisionChanges {
		for v, cause := range [numVersions]*Cause{&t.Old, &t.New} {
			if t.Direction == direction && cause.IsolatedBy != "" {
				sn, classIDs := d.snapshots[v], d.endpointGroups[groupID].classIDs[v]
				class := sn.classes[max(classIDs[0], classIDs[1])] // both IP families have the same policies
				names[v] = sn.policySets[direction][class.policySetIDs[direction]].isolatedBy
			}
		}
	}
	return names
}

// splitPeers divides the peers of a line by the policies that isolate its clients.
func (d *differ) splitPeers(change *verdictChange, subjectID int32, peers []int32, g Grouping) map[isolationNames][]int32 {
	// If only the subject's own decision changes, the peers' policies are not part of the cause.
	if len(change.decisionChanges) == 1 {
		return map[isolationNames][]int32{d.namesFor(change, policy.Egress, subjectID): peers}
	}
	parts := map[isolationNames][]int32{}
	for _, id := range peers {
		names := d.namesFor(change, policy.Egress, id)
		parts[names] = append(parts[names], id)
		if g == ByServer && len(parts) > maxNamedClients {
			return map[isolationNames][]int32{{unnamedPolicies, unnamedPolicies}: peers}
		}
	}
	return parts
}

// withNames returns the decision changes with the names of the isolating policies, which are indexed by direction.
func withNames(changes []DecisionChange, names [2]isolationNames) []DecisionChange {
	changes = slices.Clone(changes)
	for i, t := range changes {
		for v, cause := range [numVersions]*Cause{&changes[i].Old, &changes[i].New} {
			if cause.IsolatedBy != "" {
				cause.IsolatedBy = names[t.Direction][v]
			}
		}
	}
	return changes
}
