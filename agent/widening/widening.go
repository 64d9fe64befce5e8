// Package widening describes how an update of a NodeFirewall or an EgressGateway matches more because it omits a field.
// An unset template value has that effect. The admission policy kith-widening makes the same comparison.
//
// Out of scope: updates that name more, such as a larger CIDR or an additional rule, and invalid fields.
package widening

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// CompareNodeFirewalls returns a clause for each omission by which after matches more than before.
func CompareNodeFirewalls(before, after nodefirewall.NodeFirewall) (findings []string) {
	if !slices.ContainsFunc(after.Errors, func(e nodefirewall.FieldError) bool { return strings.HasPrefix(e.Field, "spec.nodeSelector") }) {
		findings = compareSelectors("node", nodefirewall.LabelKeys([]nodefirewall.NodeFirewall{before}), nodefirewall.LabelKeys([]nodefirewall.NodeFirewall{after}))
	}
	removed, added := without(before.Rules, after.Rules), without(after.Rules, before.Rules)
	if r, found := lostField(removed, added, func(r rule) bool { return r.From != nil }, samePorts); found {
		findings = append(findings, fmt.Sprintf("spec.ingress[%d] lost its field from, and now allows all clients", r.Index))
	}
	if r, found := lostField(removed, added, func(r rule) bool { return r.Ports != nil }, sameClients); found {
		findings = append(findings, fmt.Sprintf("spec.ingress[%d] lost its field ports, and now allows all ports", r.Index))
	}
	if r, found := lostField(removed, added, func(r rule) bool { return r.To != nil }, samePorts); found {
		findings = append(findings, fmt.Sprintf("spec.ingress[%d] lost its field to, and now applies to all addresses", r.Index))
	}
	if before.Management.Requested && !after.Management.Requested {
		findings = append(findings, "management.from was removed, so the object no longer restricts the management ports")
	}
	return findings
}

type rule = nodefirewall.Rule

func samePorts(a, b rule) bool   { return slices.Equal(a.Ports, b.Ports) }
func sameClients(a, b rule) bool { return slices.Equal(a.From, b.From) }

// without returns the rules that have no equal in others. Positions do not count, because rules may be reordered.
func without(rules, others []rule) []rule {
	return slices.DeleteFunc(slices.Clone(rules), func(a rule) bool {
		return slices.ContainsFunc(others, func(b rule) bool { return samePorts(a, b) && sameClients(a, b) && slices.Equal(a.To, b.To) })
	})
}

// lostField returns an added rule that lacks a field and replaces a removed rule that had the field. Rules have no
// names, so an added rule counts as a replacement in two cases: its other field equals that of the removed rule, or the
// update increases the number of rules without the field.
func lostField(removed, added []rule, hasField func(rule) bool, sameOtherField func(a, b rule) bool) (rule, bool) {
	wasOpen, isOpen := slices.DeleteFunc(slices.Clone(removed), hasField), slices.DeleteFunc(slices.Clone(added), hasField)
	for _, a := range isOpen {
		if slices.ContainsFunc(removed, func(r rule) bool { return hasField(r) && sameOtherField(a, r) }) {
			return a, true
		}
	}
	if len(isOpen) > len(wasOpen) && len(removed) > len(wasOpen) {
		return isOpen[0], true
	}
	return rule{}, false
}

// CompareGateways returns a clause for each omission by which after matches more than before.
func CompareGateways(before, after egress.EgressGateway) []string {
	findings := slices.Concat(
		compareSelectors("namespace", labelKeys(before.Subject.NamespaceSelector), labelKeys(after.Subject.NamespaceSelector)),
		compareSelectors("pod", labelKeys(before.Subject.PodSelector), labelKeys(after.Subject.PodSelector)))
	if hasException(before) && !hasException(after) {
		findings = append(findings, "except was removed, so the object now applies to all of its destinations")
	}
	return findings
}

func hasException(o egress.EgressGateway) bool {
	return slices.ContainsFunc(o.SpecDestinations, func(listed netip.Prefix) bool {
		return !slices.ContainsFunc(o.Destinations, func(d netip.Prefix) bool { return d.Bits() <= listed.Bits() && d.Overlaps(listed) })
	})
}

func labelKeys(s metav1.LabelSelector) []string {
	keys := slices.Collect(maps.Keys(s.MatchLabels))
	for _, r := range s.MatchExpressions {
		keys = append(keys, r.Key)
	}
	return keys
}

// compareSelectors returns a clause if a selector has lost a requirement and gained no label key. before and after have
// the label key of each requirement.
func compareSelectors(noun string, before, after []string) []string {
	if len(after) >= len(before) || slices.ContainsFunc(after, func(key string) bool { return !slices.Contains(before, key) }) {
		return nil
	}
	extent := "more"
	if len(after) == 0 {
		extent = "all"
	}
	return []string{fmt.Sprintf("the %[1]s selector lost a requirement, and now selects %[2]s %[1]ss", noun, extent)}
}
