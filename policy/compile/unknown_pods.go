package compile

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// deniesPods reports whether the group has Deny rules that select pods. Such a group also denies pod CIDR addresses
// without a known identity, because they could belong to any pod.
func (g *ruleGroup) deniesPods() bool { return g.action == policy.Deny && g.selectsPods() }

// unknownPodElements returns the elements that make identity.UnknownNumber match all of the group's pod rules.
func (g *ruleGroup) unknownPodElements() []groupElement {
	var elements []groupElement
	for _, r := range g.podRules {
		elements = append(elements, r.elements(identity.UnknownNumber, nil)...)
		if r.unknownPodSetSuffix != "" {
			elements = append(elements, groupElement{r.unknownPodSetSuffix, ruleset.ExactKey(ruleset.NumberPart(identity.UnknownNumber))})
		}
	}
	return elements
}

// addUnknownPodDenial makes a group that denies pods also deny identity.UnknownNumber. It does nothing for other
// groups.
func (f *setFiller) addUnknownPodDenial(x *ruleGroup) {
	if !x.deniesPods() {
		return
	}
	f.identityMap.podDenyGroupCount++
	for _, i := range x.unknownPodElements() {
		f.desired.putElement(x.setNamePrefix+i.setSuffix, i.key, ruleset.Value{})
	}
}

// removeUnknownPodDenial reverts addUnknownPodDenial.
func (f *setFiller) removeUnknownPodDenial(x *ruleGroup) {
	if !x.deniesPods() {
		return
	}
	f.identityMap.podDenyGroupCount--
	for _, i := range x.unknownPodElements() {
		f.desired.deleteElement(x.setNamePrefix+i.setSuffix, i.key)
	}
}

// chainsDenyingUnknownPods returns the chains that deny pod IPs without a known identity. Such a chain may allow more
// traffic for a pod once the pod's identity becomes known.
func (m *chainManager) chainsDenyingUnknownPods() map[*policyChain]struct{} {
	out := map[*policyChain]struct{}{}
	if m.setFiller.identityMap.podDenyGroupCount == 0 {
		return out
	}
	for _, ch := range m.byName {
		if slices.ContainsFunc(ch.groups, (*ruleGroup).deniesPods) {
			out[ch] = struct{}{}
		}
	}
	return out
}
