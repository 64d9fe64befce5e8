package compile

import (
	"net/netip"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/ruleset"
)

// identityMapper maintains the nftables maps from pod IP to identity number. Normally the maps hold only the pods that
// some rule selects. While any Deny rule selects pods, they hold all pods, because an unmapped pod IP would be denied
// as unknown.
type identityMapper struct {
	identities *identity.Table
	desired    *desiredRuleset
	refs       map[*identity.Identity]*identityRef
	// number of rule groups with Deny rules that select pods; these also deny pod IPs without an identity
	podDenyGroupCount int
	mapsAllPods       bool                            // the maps hold all pod IPs, not only those that rules select
	dirtyIdentities   map[*identity.Identity]struct{} // identities whose map elements the next update must rewrite
}

// identityRef counts the rule groups that select an identity. While the count is positive, the identity's IPs must be
// in the kernel's identity map.
type identityRef struct {
	number     uint32
	groupCount int
}

func newIdentityMapper(identities *identity.Table, desired *desiredRuleset) *identityMapper {
	return &identityMapper{
		identities:      identities,
		desired:         desired,
		refs:            map[*identity.Identity]*identityRef{},
		dirtyIdentities: map[*identity.Identity]struct{}{},
	}
}

// addRef records that one more rule group has elements for an identity, under the given number.
func (m *identityMapper) addRef(id *identity.Identity, number uint32) {
	if m.refs[id] == nil {
		m.refs[id] = &identityRef{number: number}
		m.dirtyIdentities[id] = struct{}{}
	}
	m.refs[id].groupCount++
}

// removeRef reverts addRef.
func (m *identityMapper) removeRef(id *identity.Identity) {
	ref := m.refs[id]
	if ref.groupCount--; ref.groupCount == 0 {
		delete(m.refs, id)
		m.dirtyIdentities[id] = struct{}{}
	}
}

// numberInUse returns the identity number that rule groups' set elements currently use for id, or false if no group has
// elements for id. If id was renumbered, the old number is returned until all elements with it are removed.
func (m *identityMapper) numberInUse(id *identity.Identity) (uint32, bool) {
	if ref := m.refs[id]; ref != nil {
		return ref.number, true
	}
	return 0, false
}

// update rewrites the map elements of IPs whose identity changed, and of identities that rules started or stopped
// selecting.
func (m *identityMapper) update(changes identity.Changes) {
	m.updateMapsAllPods(changes)
	for a := range changes.Addresses {
		m.recomputeAddress(a)
	}
	for id := range m.dirtyIdentities {
		for a := range m.identities.Addresses(id) {
			m.recomputeAddress(a)
		}
	}
	m.dirtyIdentities = map[*identity.Identity]struct{}{}
}

// updateMapsAllPods decides whether the identity maps must hold all pod IPs, and marks the identities that this affects
// as dirty. All IPs are needed while any Deny rule selects pods, because an unmapped pod IP would be denied as unknown.
func (m *identityMapper) updateMapsAllPods(changes identity.Changes) {
	all := m.podDenyGroupCount > 0
	switch {
	case all != m.mapsAllPods:
		for id := range m.identities.Identities() {
			m.dirtyIdentities[id] = struct{}{}
		}
	case all:
		for id := range changes.Renumbered {
			m.dirtyIdentities[id] = struct{}{}
		}
	}
	m.mapsAllPods = all
}

func (m *identityMapper) recomputeAddress(a netip.Addr) {
	set := byFamily(a, ruleset.MapIdentity4, ruleset.MapIdentity6)
	id := m.identities.Lookup(a)
	if id != nil && (m.mapsAllPods || m.refs[id] != nil) {
		m.desired.putElement(set, ruleset.ExactKey(ruleset.AddrPart(a)), ruleset.Value{Priority: m.identities.Number(id)})
		return
	}
	m.desired.deleteElement(set, ruleset.ExactKey(ruleset.AddrPart(a)))
}
