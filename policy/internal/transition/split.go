package transition

import (
	"reflect"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// phasedUpdate is a transaction divided into the phases of an in-place update: prepare (create objects that nothing
// uses yet), activate (make the visible change), and retire (delete what is no longer used).
type phasedUpdate struct {
	prepare, activate ruleset.Transaction
	retire            ruleset.Transaction // deletions that wait until packets in flight have drained
	revived           ruleset.Transaction // additions of objects that await deletion, and so are still in the kernel

	visible               visibleChanges
	prepareAddsIdentities bool // the prepare phase adds IPs to the identity maps
	needsDrain            bool // packets in flight must drain first, because tx conflicts with an earlier update
	needsCopies           bool // tx cannot be applied in place, and must go through temporary copies
}

// updateSplitter divides one transaction into phases. It does not modify the Planner.
type updateSplitter struct {
	*Planner
	phasedUpdate
	tx      ruleset.Transaction
	newSets map[string]ruleset.SetSpec // sets that tx adds, including sets that await deletion and are reused
}

func (p *Planner) splitIntoPhases(tx ruleset.Transaction) phasedUpdate {
	s := updateSplitter{Planner: p, tx: tx, newSets: make(map[string]ruleset.SetSpec, len(tx.AddSets))}
	s.splitChains()
	s.splitSets()
	s.splitIdentities(s.splitElements())
	s.checkGatewayPodMoves()
	var earlier visibleChanges
	for _, e := range p.undrainedUpdates {
		earlier = earlier.union(e)
	}
	s.needsDrain = s.needsDrain || !s.visible.isSafeAfter(earlier)
	s.needsCopies = s.needsCopies || !s.visible.isAtomicForPackets() || !p.fitsOneCommit(s.activate)
	return s.phasedUpdate
}

func (s *updateSplitter) splitChains() {
	added := make(map[string]bool, len(s.tx.AddChains))
	rules := make(map[string][]ruleset.Rule, len(s.tx.SetRules))
	for _, c := range s.tx.SetRules {
		rules[c.Name] = c.Rules
	}
	for _, spec := range s.tx.AddChains {
		added[spec.Name] = true
		s.needsCopies = s.needsCopies || spec.Hook != nil
		if _, retired := s.retired.chains[spec.Name]; retired {
			s.revived.AddChains = append(s.revived.AddChains, spec)
			s.needsDrain = s.needsDrain || !reflect.DeepEqual(s.table.Chains[spec.Name].Rules, rules[spec.Name])
			continue
		}
		s.prepare.AddChains = append(s.prepare.AddChains, spec)
	}
	for _, c := range s.tx.SetRules {
		_, retired := s.retired.chains[c.Name]
		switch {
		case !added[c.Name]:
			s.activate.SetRules = append(s.activate.SetRules, c)
			if isPolicyChain(c.Name) {
				s.visible.recordEdit(objectID{chainKind, c.Name})
			} else if !isIndependentChain(c.Name) {
				s.needsCopies = true
			}
		case !retired:
			s.prepare.SetRules = append(s.prepare.SetRules, c)
		}
	}
	for _, name := range s.tx.DeleteChains {
		s.needsCopies = s.needsCopies || s.table.Chains[name] == nil || s.table.isBaseChain(name)
	}
	s.retire.DeleteChains = s.tx.DeleteChains
}

func (s *updateSplitter) splitSets() {
	missing := map[string]int{} // for each reused set, the number of its old elements that tx does not add again
	for _, spec := range s.tx.AddSets {
		s.newSets[spec.Name] = spec
		if _, retired := s.retired.sets[spec.Name]; !retired {
			s.prepare.AddSets = append(s.prepare.AddSets, spec)
			continue
		}
		s.revived.AddSets = append(s.revived.AddSets, spec)
		missing[spec.Name] = len(s.table.Sets[spec.Name].Elements)
		// A set that awaits deletion can be reused only if its type is the same and it is not dynamic. The caller
		// expects a new dynamic set to be empty, and the mirror does not know what the old one contains.
		s.needsDrain = s.needsDrain || spec.Dynamic || !reflect.DeepEqual(s.table.Sets[spec.Name].SetSpec, spec)
	}
	for _, e := range s.tx.AddElements {
		if _, revived := missing[e.Set]; revived {
			missing[e.Set]--
		}
	}
	for _, count := range missing {
		s.needsDrain = s.needsDrain || count != 0
	}
	for _, name := range s.tx.DeleteSets {
		s.needsCopies = s.needsCopies || s.table.Sets[name] == nil
	}
	s.retire.DeleteSets = s.tx.DeleteSets
}

// splitElements assigns element changes to phases. Changes in existing identity maps and identity sets are returned
// instead, for splitIdentities.
func (s *updateSplitter) splitElements() (changes identityChanges) {
	toggled := s.attachedOrDetachedIPs()
	s.addClosingIPs(toggled)
	s.visible.attachmentsChanged = len(toggled) > 0
	assign := func(e ruleset.ElementChange, direct, toMaps, toSets *[]ruleset.ElementChange) {
		role := roleOther
		if set := s.table.Sets[e.Set]; set != nil {
			role = roleOf(set.SetSpec)
		}
		switch role {
		case roleIdentityMap:
			*toMaps = append(*toMaps, e)
		case roleIdentitySet:
			*toSets = append(*toSets, e)
		default:
			*direct = append(*direct, e)
		}
		s.visible.entryChainsChanged = s.visible.entryChainsChanged || role == roleDispatch && toggled[e.Key.Low] == 0
		s.needsCopies = s.needsCopies || role == roleOther
	}
	for _, e := range s.tx.DeleteElements {
		assign(e, &s.activate.DeleteElements, &changes.mapDeletes, &changes.setDeletes)
	}
	for _, e := range s.tx.AddElements {
		_, isNew := s.newSets[e.Set]
		switch {
		case s.isRetired(e):
			value, ok := s.table.Sets[e.Set].Elements[e.Key]
			s.revived.AddElements = append(s.revived.AddElements, e)
			s.needsDrain = s.needsDrain || !ok || value != e.Value
		case isNew:
			s.prepare.AddElements = append(s.prepare.AddElements, e)
		default:
			assign(e, &s.activate.AddElements, &changes.mapAdds, &changes.setAdds)
		}
	}
	return changes
}

// checkGatewayPodMoves keeps a packet from missing a pod that moves from one EgressGateway to another. A move within tx
// goes through copies, and one that an earlier update began waits for a drain.
func (s *updateSplitter) checkGatewayPodMoves() {
	for _, e := range s.tx.AddElements {
		if ruleset.IsGatewayPodSet(e.Set) {
			if s.visible.gatewayPodsAdded == nil {
				s.visible.gatewayPodsAdded = map[string]bool{}
			}
			s.visible.gatewayPodsAdded[e.Key.Low] = true
		}
	}
	for _, e := range s.tx.DeleteElements {
		if !ruleset.IsGatewayPodSet(e.Set) {
			continue
		}
		s.needsCopies = s.needsCopies || s.visible.gatewayPodsAdded[e.Key.Low]
		for _, earlier := range s.undrainedUpdates {
			s.needsDrain = s.needsDrain || earlier.gatewayPodsAdded[e.Key.Low]
		}
	}
}

// isRetired reports whether the element, or its whole set, is still in the kernel awaiting deletion.
func (s *updateSplitter) isRetired(e ruleset.ElementChange) bool {
	_, set := s.retired.sets[e.Set]
	_, element := s.retired.elements[elementIDOf(e)]
	return set || element
}

// attachedOrDetachedIPs returns a nonzero value for each pod IP that the transaction attaches or detaches. Such an IP's
// policy chains can change in any order, because the rules check that the pod's interface is unblocked both before and
// after they evaluate its policies.
func (s *updateSplitter) attachedOrDetachedIPs() map[string]int {
	toggled := map[string]int{}
	for delta, elements := range map[int][]ruleset.ElementChange{1: s.tx.AddElements, -1: s.tx.DeleteElements} {
		for _, e := range elements {
			if (e.Set == ruleset.SetPods4 || e.Set == ruleset.SetPods6) && s.table.Sets[e.Set] != nil {
				if fields := s.table.Sets[e.Set].Split(e.Key.Low); len(fields) > 0 {
					toggled[fields[len(fields)-1]] += delta
				}
			}
		}
	}
	return toggled
}

// addClosingIPs adds the pod IPs that get the entry chains of a closing pod, and had none. They count as detached:
// those chains treat established packets as before, and the rules run them again after a local peer's policies.
func (s *updateSplitter) addClosingIPs(toggled map[string]int) {
	for _, e := range s.tx.AddElements {
		replaces := func(old ruleset.ElementChange) bool {
			return old.Key == e.Key && roleOf(ruleset.SetSpec{Name: old.Set}) == roleDispatch
		}
		if strings.HasPrefix(e.Value.Verdict.Chain, "closing_") && !slices.ContainsFunc(s.tx.DeleteElements, replaces) {
			toggled[e.Key.Low] = -1
		}
	}
}
