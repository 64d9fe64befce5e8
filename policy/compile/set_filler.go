package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/ruleset"
)

// setFiller creates the sets of rule groups, and keeps their elements up to date as identities and pod IPs come and go.
type setFiller struct {
	identities      *identity.Table
	peers           *peerIndex
	identityMap     *identityMapper
	desired         *desiredRuleset
	domainChains    *domainChainPool
	namedPortChains map[*policyChain]struct{} // chains with an ipBlock rule that has named ports
}

// podAddress is a pod IP and the identity of its pod.
type podAddress struct {
	addr     netip.Addr
	identity *identity.Identity
}

func newSetFiller(identities *identity.Table, peers *peerIndex, identityMap *identityMapper, desired *desiredRuleset) *setFiller {
	return &setFiller{
		identities:      identities,
		peers:           peers,
		identityMap:     identityMap,
		desired:         desired,
		domainChains:    newDomainChainPool(desired),
		namedPortChains: map[*policyChain]struct{}{},
	}
}

// fillGroupSets creates the sets of one of the chain's groups, and adds the elements for all pods that it selects.
func (f *setFiller) fillGroupSets(ch *policyChain, x *ruleGroup) {
	for set := range x.setSuffixes {
		f.desired.putSet(ruleset.SpecOf(x.setNamePrefix + set))
	}
	f.domainChains.acquire(x)
	f.addUnknownPodDenial(x)
	for id := range x.selectedIdentities() {
		f.addIdentity(x, id)
	}
	if len(x.namedPortBlocks) > 0 {
		f.namedPortChains[ch] = struct{}{}
		x.namedPortsByIP = map[netip.Addr][]groupElement{}
		for id := range f.identities.Identities() {
			for a := range f.identities.Addresses(id) {
				f.addNamedPorts(x, podAddress{a, id})
			}
		}
	}
}

// clearChainSets reverts fillGroupSets for all groups of a chain, except that the emptied sets stay in the ruleset.
func (f *setFiller) clearChainSets(ch *policyChain) {
	for _, x := range ch.groups {
		f.domainChains.release(x)
		f.removeUnknownPodDenial(x)
		for id := range x.selectedIdentities() {
			f.removeIdentity(x, id)
		}
		for a := range x.namedPortsByIP {
			f.removeNamedPorts(x, a)
		}
	}
	delete(f.namedPortChains, ch)
}

// deleteGroupSets deletes the sets of the rule groups in old, except for sets that a group in kept also uses.
func (f *setFiller) deleteGroupSets(old []*ruleGroup, kept ...*ruleGroup) {
	for _, x := range old {
		for set := range x.setSuffixes {
			if !slices.ContainsFunc(kept, func(o *ruleGroup) bool {
				_, has := o.setSuffixes[set]
				return has && o.setNamePrefix == x.setNamePrefix
			}) {
				f.desired.deleteSet(x.setNamePrefix + set)
			}
		}
	}
}

// recomputeIdentities updates the policy sets for added, deleted and renumbered identities. It removes old elements
// before it adds new ones, because a number may have moved from one identity to another.
func (f *setFiller) recomputeIdentities(changes identity.Changes) {
	for _, ids := range []map[*identity.Identity]struct{}{changes.Removed, changes.Renumbered} {
		for id := range ids {
			f.forEachGroup(id, f.removeIdentity)
		}
	}
	for id := range changes.Removed {
		f.peers.removeIdentity(id)
	}
	for id := range changes.Added {
		f.peers.addIdentity(id)
	}
	for _, ids := range []map[*identity.Identity]struct{}{changes.Added, changes.Renumbered} {
		for id := range ids {
			f.forEachGroup(id, f.addIdentity)
		}
	}
}

// forEachGroup calls do for every rule group of the chains that select the identity.
func (f *setFiller) forEachGroup(id *identity.Identity, do func(*ruleGroup, *identity.Identity)) {
	for ch := range f.peers.chainsSelecting(id) {
		for _, x := range ch.groups {
			do(x, id)
		}
	}
}

// addIdentity adds an identity's elements to a group's sets, and makes sure that its IPs get into the identity map.
func (f *setFiller) addIdentity(x *ruleGroup, id *identity.Identity) {
	number, inUse := f.identityMap.numberInUse(id)
	if !inUse {
		number = f.identities.Number(id)
	}
	elements := f.identityElements(x, id, number)
	if len(elements) == 0 {
		return
	}
	f.identityMap.addRef(id, number)
	for _, e := range elements {
		f.desired.putElement(x.setNamePrefix+e.setSuffix, e.key, ruleset.Value{})
	}
}

// removeIdentity reverts addIdentity.
func (f *setFiller) removeIdentity(x *ruleGroup, id *identity.Identity) {
	number, inUse := f.identityMap.numberInUse(id)
	if !inUse {
		return
	}
	elements := f.identityElements(x, id, number)
	if len(elements) == 0 {
		return
	}
	f.identityMap.removeRef(id)
	for _, e := range elements {
		f.desired.deleteElement(x.setNamePrefix+e.setSuffix, e.key)
	}
}

// identityElements returns the elements that an identity with the given number adds to a group's sets. The elements are
// not stored: removeIdentity calls this function again, so it must return the same result as it did for addIdentity.
func (f *setFiller) identityElements(x *ruleGroup, id *identity.Identity, number uint32) []groupElement {
	var elements []groupElement
	for _, i := range f.rulesSelecting(x, id) {
		r := x.podRules[i]
		if r.allPorts {
			return r.elements(number, nil)
		}
		elements = append(elements, r.elements(number, r.portNames.resolve(id))...)
	}
	return elements
}

// rulesSelecting returns the indexes of the group's pod rules that select an identity. It iterates over the rules or
// over the identity's peer sets, whichever are fewer.
func (f *setFiller) rulesSelecting(x *ruleGroup, id *identity.Identity) []int {
	sets := f.peers.setsByIdentity[id]
	var out []int
	if len(x.podRules) <= len(sets) {
		for i, r := range x.podRules {
			if r.selects(id) {
				out = append(out, i)
			}
		}
		return out
	}
	for _, s := range sets {
		out = append(out, x.podRulesBySet[s]...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// recomputeNamedPorts updates the named port elements of the IPs whose identity changed.
func (f *setFiller) recomputeNamedPorts(changes identity.Changes) {
	for ch := range f.namedPortChains {
		for _, x := range ch.groups {
			for a := range changes.Addresses {
				f.removeNamedPorts(x, a)
				if id := f.identities.Lookup(a); id != nil {
					f.addNamedPorts(x, podAddress{a, id})
				}
			}
		}
	}
}

// addNamedPorts adds the named ports of a pod whose IP is in one of the group's ipBlocks.
func (f *setFiller) addNamedPorts(x *ruleGroup, p podAddress) {
	elements := x.namedPortElements(p)
	if len(elements) == 0 {
		return
	}
	x.namedPortsByIP[p.addr] = elements
	for _, i := range elements {
		f.desired.putElement(x.setNamePrefix+i.setSuffix, i.key, ruleset.Value{})
	}
}

func (f *setFiller) removeNamedPorts(x *ruleGroup, a netip.Addr) {
	for _, i := range x.namedPortsByIP[a] {
		f.desired.deleteElement(x.setNamePrefix+i.setSuffix, i.key)
	}
	delete(x.namedPortsByIP, a)
}
