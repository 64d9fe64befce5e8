package transition

import (
	"maps"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// identityChanges holds a transaction's element changes in the maps from IP to identity number, and in the sets of
// identity numbers. Maps and sets that the transaction creates or deletes are not included.
type identityChanges struct {
	// elements added to and deleted from the maps from IP to identity number
	mapAdds, mapDeletes []ruleset.ElementChange
	setAdds, setDeletes []ruleset.ElementChange // identity numbers added to and deleted from the sets of policy chains
}

// splitIdentities assigns the changes of identity maps and identity sets to the prepare, activate and retire phases. A
// packet in flight may then observe a change in the maps or a change in the sets, but never both, which could mix two
// rulesets.
func (s *updateSplitter) splitIdentities(c identityChanges) {
	s.activate.AddElements = append(s.activate.AddElements, c.setAdds...)
	if s.onlyUnusedNumbersChange(c) {
		// Identities were only created or deleted. No number changes its meaning while a packet may still carry it, so
		// the identity map lookup alone decides whether a packet gets the old or the new verdict.
		s.retire.DeleteElements = append(s.retire.DeleteElements, c.setDeletes...)
		s.splitMapChanges(c, c.changedNumbers())
	} else {
		// A policy was edited, so the set lookup decides whether a packet gets the old or the new verdict.
		s.activate.DeleteElements = append(s.activate.DeleteElements, c.setDeletes...)
		for _, e := range slices.Concat(c.setAdds, c.setDeletes) {
			s.visible.recordEdit(objectID{setKind, e.Set})
			// A ClusterNetworkPolicy chain may look up a set more than once, and so see both versions. Only the sets of
			// NetworkPolicy chains can be edited in place.
			tier, _, ok := ruleset.ParseChainName(e.Set)
			s.needsCopies = s.needsCopies || !ok || tier != policy.NetworkPolicy
		}
		s.splitMapChanges(c, nil)
	}
	s.requireDrainIfRetiredElementsApply()
}

// changedNumbers returns the identity numbers that are added to or removed from sets.
func (c identityChanges) changedNumbers() map[uint32]bool {
	numbers := map[uint32]bool{}
	for _, e := range slices.Concat(c.setAdds, c.setDeletes) {
		numbers[identityNumberOf(e.Key)] = true
	}
	return numbers
}

// onlyUnusedNumbersChange reports whether the sets gain only numbers to which no IP mapped before the transaction, and
// lose only numbers to which none maps after it.
func (s *updateSplitter) onlyUnusedNumbersChange(c identityChanges) bool {
	delta := map[uint32]int{}
	for _, e := range c.mapAdds {
		delta[e.Value.Priority]++
	}
	for _, e := range c.mapDeletes {
		delta[s.table.Sets[e.Set].Elements[e.Key].Priority]--
	}
	// Treat the number Unknown as always in use: it is never in an identity map, but every unmapped pod IP gets it.
	inUse := func(e ruleset.ElementChange, delta map[uint32]int) bool {
		return identityNumberOf(e.Key) == ruleset.UnknownIdentity || s.table.ipCounts[identityNumberOf(e.Key)]+delta[identityNumberOf(e.Key)] > 0
	}
	return !slices.ContainsFunc(c.setAdds, func(e ruleset.ElementChange) bool { return inUse(e, nil) }) &&
		!slices.ContainsFunc(c.setDeletes, func(e ruleset.ElementChange) bool { return inUse(e, delta) })
}

// splitMapChanges assigns the changes of identity maps to phases. The compiler maps only the IPs that some rule
// matches, so creating a policy adds IPs, and deleting a policy removes IPs. An IP is added before its policy and
// removed after its policy, which changes no verdict. IPs whose identity number is in touched always change in the
// activate phase.
func (s *updateSplitter) splitMapChanges(c identityChanges, touched map[uint32]bool) {
	changes := map[elementID]int{}
	for _, e := range slices.Concat(c.mapAdds, c.mapDeletes) {
		changes[elementIDOf(e)]++
	}
	// invisible reports whether adding or removing the map element e changes no verdict, because no rule matches its
	// identity number or the number Unknown.
	invisible := func(e ruleset.ElementChange, number uint32, delta map[uint32]int) bool {
		matched := func(n uint32) bool { return s.table.matchCounts[n]+delta[n] > 0 }
		return changes[elementIDOf(e)] == 1 && !touched[number] && !matched(number) && !matched(ruleset.UnknownIdentity)
	}
	for _, e := range c.mapAdds {
		if invisible(e, e.Value.Priority, nil) {
			s.prepare.AddElements = append(s.prepare.AddElements, e)
			s.prepareAddsIdentities = true
			continue
		}
		s.activate.AddElements = append(s.activate.AddElements, e)
		s.visible.identitiesChanged = true
	}
	if len(c.mapDeletes) == 0 {
		return
	}
	delta := s.matchCountDelta(c)
	for _, e := range c.mapDeletes {
		if old, ok := s.table.Sets[e.Set].Elements[e.Key]; ok && invisible(e, old.Priority, delta) {
			s.retire.DeleteElements = append(s.retire.DeleteElements, e)
			continue
		}
		s.activate.DeleteElements = append(s.activate.DeleteElements, e)
		s.visible.identitiesChanged = true
	}
}

// matchCountDelta returns, for each identity number, how the transaction changes the number of set elements that match
// it. Sets that are deleted or retired count as removed.
func (s *updateSplitter) matchCountDelta(c identityChanges) map[uint32]int {
	delta := map[uint32]int{}
	for _, e := range c.setAdds {
		delta[identityNumberOf(e.Key)]++
	}
	for _, e := range c.setDeletes {
		delta[identityNumberOf(e.Key)]--
	}
	unused := slices.AppendSeq(slices.Clone(s.tx.DeleteSets), maps.Keys(s.retired.sets))
	for _, name := range unused {
		if set := s.table.Sets[name]; set != nil && isIdentitySet(set.SetSpec) {
			for key := range set.Elements {
				delta[identityNumberOf(key)]--
			}
		}
	}
	for _, e := range s.tx.AddElements {
		if isIdentitySet(s.newSets[e.Set]) {
			delta[identityNumberOf(e.Key)]++
		}
	}
	return delta
}

// requireDrainIfRetiredElementsApply sets needsDrain if the transaction would make a retired element (one that awaits
// deletion) affect verdicts again. That happens if it maps an IP to a number that is retired from a set, or adds a set
// element for the number of an IP that is retired from a map.
func (s *updateSplitter) requireDrainIfRetiredElementsApply() {
	if len(s.retired.elements) == 0 {
		return
	}
	revived, nowMapped, nowMatched := map[elementID]bool{}, map[uint32]bool{}, map[uint32]bool{}
	for _, e := range s.revived.AddElements {
		revived[elementIDOf(e)] = true
	}
	for _, e := range s.tx.AddElements {
		spec := s.newSets[e.Set]
		if set := s.table.Sets[e.Set]; set != nil {
			spec = set.SetSpec
		}
		switch {
		case isIdentityMap(spec):
			nowMapped[e.Value.Priority] = true
		case isIdentitySet(spec):
			nowMatched[identityNumberOf(e.Key)] = true
		}
	}
	for id := range s.retired.elements {
		switch set := s.table.Sets[id.set]; {
		case revived[id]:
		case isIdentityMap(set.SetSpec):
			s.needsDrain = s.needsDrain || nowMatched[set.Elements[id.key].Priority] || nowMatched[ruleset.UnknownIdentity]
		default:
			s.needsDrain = s.needsDrain || nowMapped[identityNumberOf(id.key)]
		}
	}
}
