package compile

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/ruleset"
)

// gatewayPodWriter maintains the sets of pod IPs that EgressGateways select: the local pods for every object, and
// other nodes' pods for the objects that this node serves.
type gatewayPodWriter struct {
	identities  *identity.Table
	attachments *attachmentManager
	desired     *desiredRuleset
	state       egress.State
	setNames    map[string]bool // the sets in the ruleset
	version     uint64          // increases whenever state changes
}

// gatewayPodSet returns the name of the set of pods that an object selects, in the IP family of addr.
func gatewayPodSet(object string, addr netip.Addr) string {
	return byFamily(addr, ruleset.PrefixGatewayPods4, ruleset.PrefixGatewayPods6) + hash128(object)
}

func (w *gatewayPodWriter) update(rules egress.Rules, changes identity.Changes) {
	if !reflect.DeepEqual(rules, w.state.Rules) {
		w.version++
		w.setRules(rules)
	}
	if len(rules.Objects) > 0 {
		for addr := range changes.Addresses {
			w.assign(addr, w.selectingObjects(addr))
		}
	}
}

func (w *gatewayPodWriter) setRules(rules egress.Rules) {
	sameObjects := rules.Node == w.state.Node && reflect.DeepEqual(rules.Objects, w.state.Objects)
	if !sameObjects {
		for addr := range w.state.SelectedPods {
			w.assign(addr, nil)
		}
	}
	w.state.Rules = rules
	w.putSets()
	if sameObjects {
		return
	}
	w.state.SelectedPods = map[netip.Addr][]int{}
	for addr := range w.attachments.interfacesByIP {
		w.assign(addr, w.selectingObjects(addr))
	}
	if slices.ContainsFunc(rules.Objects, rules.Serves) {
		for id := range w.identities.Identities() {
			for addr := range w.identities.Addresses(id) {
				w.assign(addr, w.selectingObjects(addr))
			}
		}
	}
}

// putSets creates the sets that the rules refer to, and deletes the others.
func (w *gatewayPodWriter) putSets() {
	want := map[string]bool{}
	if len(w.state.Objects)+len(w.state.RoutedPrefixes) > 0 {
		want[ruleset.SetGatewayPods4], want[ruleset.SetGatewayPods6] = true, true
	}
	for _, o := range w.state.Objects {
		for _, f := range ipFamilies() {
			if o.HasDestinationsInFamilyOf(f.unspecified()) {
				want[gatewayPodSet(o.Name, f.unspecified())] = true
			}
		}
	}
	for name := range w.setNames {
		if !want[name] {
			w.desired.deleteSet(name)
		}
	}
	for name := range want {
		w.desired.putSet(ruleset.SpecOf(name))
	}
	w.setNames = want
}

func (w *gatewayPodWriter) selectingObjects(addr netip.Addr) (indexes []int) {
	id, local := w.identities.Lookup(addr), len(w.attachments.interfacesByIP[addr]) > 0
	for i, o := range w.state.Objects {
		if id != nil && (local || w.state.Serves(o)) && o.HasDestinationsInFamilyOf(addr) && o.Selects(id.NamespaceLabels(), id.Labels()) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// assign makes addr an element of the sets of exactly the given objects.
func (w *gatewayPodWriter) assign(addr netip.Addr, objects []int) {
	before := w.state.SelectedPods[addr]
	if slices.Equal(before, objects) {
		return
	}
	w.version++
	key, union := ruleset.ExactKey(ruleset.AddrPart(addr)), byFamily(addr, ruleset.SetGatewayPods4, ruleset.SetGatewayPods6)
	for _, i := range before {
		w.desired.deleteElement(gatewayPodSet(w.state.Objects[i].Name, addr), key)
	}
	for _, i := range objects {
		w.desired.putElement(gatewayPodSet(w.state.Objects[i].Name, addr), key, ruleset.Value{})
	}
	if len(objects) == 0 {
		w.desired.deleteElement(union, key)
		delete(w.state.SelectedPods, addr)
		return
	}
	w.desired.putElement(union, key, ruleset.Value{})
	w.state.SelectedPods[addr] = objects
}

// mayDeselect reports whether an object selects a pod only before a change of labels.
func mayDeselect(objects []egress.EgressGateway, before, after *identity.Identity) bool {
	return slices.ContainsFunc(objects, func(o egress.EgressGateway) bool {
		return o.Selects(before.NamespaceLabels(), before.Labels()) && !o.Selects(after.NamespaceLabels(), after.Labels())
	})
}

// EgressState returns a copy of the EgressGateway state as of the last Commit, unless its version equals known.
func (c *Compiler) EgressState(known uint64) (state egress.State, version uint64) {
	if w := c.gatewayPods; w.version != known {
		return egress.State{Rules: w.state.Rules, SelectedPods: maps.Clone(w.state.SelectedPods)}, w.version
	}
	return egress.State{}, known
}

// EgressObjectFor returns the EgressGateway that applies to traffic from a pod IP to a destination, as of the last
// Commit.
func (c *Compiler) EgressObjectFor(pod, destination netip.Addr) (egress.EgressGateway, bool) {
	return c.gatewayPods.state.ObjectFor(pod, destination)
}
