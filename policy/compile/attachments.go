package compile

import (
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// attachmentManager tracks the local pods' network interfaces (attachments). For each attachment, it acquires the pod's
// policy chains, and writes the set elements that unblock the interface and send its traffic to those chains.
type attachmentManager struct {
	identities  *identity.Table
	policies    *policyStore
	chains      *chainManager
	entryChains *entryChainPool
	desired     *desiredRuleset
	byInterface map[string]*attachmentState // keyed by host interface name
	// sorted names of the interfaces that have each IP; the first interface owns the IP
	interfacesByIP map[netip.Addr][]string
	dirty          map[string]struct{} // interfaces whose attachment the next update must reinstall
	deleted        []*attachmentState  // deleted attachments that are still in the ruleset
}

func newAttachmentManager(identities *identity.Table, policies *policyStore, chains *chainManager, entryChains *entryChainPool, desired *desiredRuleset) *attachmentManager {
	return &attachmentManager{
		identities:     identities,
		policies:       policies,
		chains:         chains,
		entryChains:    entryChains,
		desired:        desired,
		byInterface:    map[string]*attachmentState{},
		interfacesByIP: map[netip.Addr][]string{},
		dirty:          map[string]struct{}{},
	}
}

// put adds an attachment, or replaces the one on its interface. The ruleset changes with the next update.
func (m *attachmentManager) put(a Attachment) {
	if old := m.byInterface[a.Interface]; old != nil && reflect.DeepEqual(old.Attachment, a) {
		return
	}
	m.delete(a.Interface)
	a.Addresses = slices.Clone(a.Addresses)
	m.byInterface[a.Interface] = &attachmentState{Attachment: a}
	for _, addr := range a.Addresses {
		claims := append(m.interfacesByIP[addr], a.Interface)
		slices.Sort(claims)
		m.interfacesByIP[addr] = claims
	}
	m.refreshAddressOwners(a.Addresses)
	m.dirty[a.Interface] = struct{}{}
}

func (m *attachmentManager) delete(name string) {
	a := m.byInterface[name]
	if a == nil {
		return
	}
	delete(m.byInterface, name)
	for _, addr := range a.Addresses {
		m.interfacesByIP[addr] = slices.DeleteFunc(m.interfacesByIP[addr], func(s string) bool { return s == name })
	}
	m.refreshAddressOwners(a.Addresses)
	m.deleted = append(m.deleted, a)
}

func (m *attachmentManager) replace(all []Attachment) {
	keep := make(map[string]struct{}, len(all))
	for _, a := range all {
		keep[a.Interface] = struct{}{}
	}
	for name := range m.byInterface {
		if _, ok := keep[name]; !ok {
			m.delete(name)
		}
	}
	for _, a := range all {
		m.put(a)
	}
}

// refreshAddressOwners records in the identity table which local pod owns each of the addresses, and marks all
// attachments with those addresses as dirty. If several attachments have the same address, the attachment whose
// interface name sorts first owns it.
func (m *attachmentManager) refreshAddressOwners(addresses []netip.Addr) {
	for _, addr := range addresses {
		claims := m.interfacesByIP[addr]
		if len(claims) == 0 {
			delete(m.interfacesByIP, addr)
			m.identities.DeleteLocalAllocation(addr)
			continue
		}
		a := m.byInterface[claims[0]]
		m.identities.SetLocalAllocation(addr, identity.PodRef{Pod: a.Pod, UID: a.UID})
		for _, name := range claims {
			m.dirty[name] = struct{}{}
		}
	}
}

func (m *attachmentManager) isLocalPod(k identity.PodKey) bool {
	for _, a := range m.byInterface {
		if a.Pod == k {
			return true
		}
	}
	return false
}

func (m *attachmentManager) hasLocalPodIn(namespace string) bool {
	for _, a := range m.byInterface {
		if a.Pod.Namespace == namespace {
			return true
		}
	}
	return false
}

// ownsAddress reports whether attachment a is the owner of addr, which must be one of a's IPs. An IP has only one
// owner, even if several attachments are configured with it.
func (m *attachmentManager) ownsAddress(a *attachmentState, addr netip.Addr) bool {
	return m.interfacesByIP[addr][0] == a.Interface
}

// hasChanges reports whether update has anything to do.
func (m *attachmentManager) hasChanges() bool { return len(m.dirty)+len(m.deleted) > 0 }

// maxChangedPoliciesToCheck limits the work of mayBeAffected. If more policies than this have changed, an attachment is
// recomputed without checking whether any of them selects its pod.
const maxChangedPoliciesToCheck = 64

// markAffected marks an attachment as dirty if its pod or one of its policies changed, or if its need for a first pass
// may have changed.
func (m *attachmentManager) markAffected(changes identity.Changes, changedPolicies map[policy.Name]*policy.Policy) {
	byNamespace := map[string][]policy.Name{}
	for p := range changedPolicies {
		byNamespace[p.Namespace] = append(byNamespace[p.Namespace], p)
	}
	changedLabels := pendingEffects{m.policies, changedPendingIdentities(changes), map[policy.Name]bool{}}
	for name, a := range m.byInterface {
		_, podChanged := changes.Pods[a.Pod]
		peersChanged := len(changedLabels.pending) > 0 && changedLabels.affect(m.identities.LookupPod(a.Pod, a.UID))
		// ClusterNetworkPolicies have no namespace, and can select any pod.
		if podChanged || peersChanged || m.mayBeAffected(a, byNamespace[""]) || m.mayBeAffected(a, byNamespace[a.Pod.Namespace]) {
			m.dirty[name] = struct{}{}
		}
	}
}

// mayBeAffected reports whether one of the changed policies applies or applied to an attachment's pod. It may return
// false positives.
func (m *attachmentManager) mayBeAffected(a *attachmentState, changed []policy.Name) bool {
	// A scheduled policy can cause a switchover without being in any of the pod's chains, as when a NetworkPolicy
	// overrides it. Its expiry must still remove the switchover. An overridden policy can also cause a first pass.
	dependsOnOverridden := a.hasSchedule() || a.firstPass.ingress.hasPolicy() || a.firstPass.egress.hasPolicy()
	if len(changed) > maxChangedPoliciesToCheck || len(changed) > 0 && dependsOnOverridden {
		return true
	}
	subject := m.identities.LookupPod(a.Pod, a.UID)
	for _, n := range changed {
		for _, ch := range m.chains.byPolicy[n] {
			if slices.Contains(a.chains(), ch) {
				return true
			}
		}
		p, ok := m.policies.enforced[n]
		if ok && subject != nil && selectsEitherVersion(p, subject) {
			return true
		}
	}
	return false
}

// update removes deleted attachments from the ruleset, and reinstalls dirty attachments. All old elements are removed
// before any new element is added, because an IP may have moved from one attachment to another.
func (m *attachmentManager) update() {
	for _, a := range m.deleted {
		m.uninstallAttachment(a)
	}
	for name := range m.dirty {
		if a := m.byInterface[name]; a != nil {
			m.uninstallAttachment(a)
		}
	}
	pending := pendingEffects{m.policies, m.chains.setFiller.peers.pending, map[policy.Name]bool{}}
	for name := range m.dirty {
		if a := m.byInterface[name]; a != nil {
			m.installAttachment(a, pending)
		}
	}
	m.dirty, m.deleted = map[string]struct{}{}, nil
}

// installAttachment adds the chains and elements of an attachment that is not in the ruleset. It does nothing while the
// pod or its namespace is unknown, so the interface stays blocked unless the pod is closing.
func (m *attachmentManager) installAttachment(a *attachmentState, pending pendingEffects) {
	subject := m.identities.LookupPod(a.Pod, a.UID)
	switch {
	case subject != nil:
		a.podChains = m.chains.acquirePodChains(subject, confirmedLabels)
		if pending.affect(subject) {
			a.firstPass = m.chains.acquirePodChains(subject.Newest(), newestLabels)
		}
	case !a.closing.isClosing():
		return
	}
	a.elements = m.attachmentElements(a)
	for _, e := range a.elements {
		m.desired.putElement(e.Set, e.Key, e.Value)
	}
}

// uninstallAttachment removes an attachment's elements from the ruleset and releases its chains.
func (m *attachmentManager) uninstallAttachment(a *attachmentState) {
	for _, e := range a.elements {
		m.desired.deleteElement(e.Set, e.Key)
	}
	a.elements = nil
	for _, ch := range a.chains() {
		m.chains.releaseChain(ch)
	}
	m.entryChains.releaseSharedChains(a)
	a.podChains, a.firstPass = podChains{}, podChains{}
}

// attachmentElements returns the set elements that unblock an attachment's interface and send its traffic to the pod's
// policies. IPs that another attachment owns are left out.
func (m *attachmentManager) attachmentElements(a *attachmentState) []ruleset.ElementChange {
	var own []netip.Addr
	for _, addr := range a.Addresses {
		if m.ownsAddress(a, addr) {
			own = append(own, addr)
		}
	}
	if len(own) == 0 {
		return nil
	}
	es := []ruleset.ElementChange{{Set: ruleset.SetUnblocked, Key: ruleset.InterfaceKey(a.Interface)}}
	for _, addr := range own {
		es = append(es, ruleset.ElementChange{
			Set: byFamily(addr, ruleset.SetPods4, ruleset.SetPods6),
			Key: ruleset.ExactKey(ruleset.InterfacePart(a.Interface), ruleset.MACPart(a.MAC), ruleset.AddrPart(addr)),
		})
		if a.hasPolicy() {
			es = append(es, m.entryChains.dispatchElements(a, addr)...)
		} else if a.closing.isClosing() {
			es = append(es, m.entryChains.closingElements(a, addr)...)
		}
		for _, other := range own {
			if other.Is4() == addr.Is4() {
				es = append(es, ruleset.ElementChange{
					Set: byFamily(addr, ruleset.SetSamePod4, ruleset.SetSamePod6), Key: ruleset.ExactKey(ruleset.AddrPart(addr), ruleset.AddrPart(other)),
				})
			}
		}
	}
	return es
}
