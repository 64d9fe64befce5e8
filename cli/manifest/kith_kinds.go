package manifest

import (
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/policy/egress"
)

// mayBeKithKind reports whether t is a type of Kith's API group, even with a mistyped kind or apiVersion. Other
// projects also have a kind EgressGateway, so only NodeFirewall counts in a group that does not resemble Kith's.
func mayBeKithKind(t metav1.TypeMeta) bool {
	group, _, _ := strings.Cut(t.APIVersion, "/")
	kind, known := kinds.Find(t.Kind)
	isForeignGroup := strings.Contains(group, ".") && !strings.HasPrefix(group, "kith")
	return group == kinds.Group || kind.Name == kinds.NodeFirewall || known && !isForeignGroup
}

// readKithKind reads an object for which mayBeKithKind is true. The object is returned to the caller, reported as an
// error, or listed as an omission.
func (r *reader) readKithKind(at objectLocation, t metav1.TypeMeta) (evaluated bool) {
	isKnown := t.APIVersion == kinds.APIVersion && slices.Contains(kinds.Names(), t.Kind)
	onlyValidates := !r.evaluatesFirewalls && r.unevaluated == nil
	if isKnown && onlyValidates && containsPlaceholder(at.node) {
		at.allowsPlaceholders = true
		r.notes.withPlaceholders = append(r.notes.withPlaceholders, at.describe(t.Kind))
	}
	switch {
	case !isKnown && r.evaluatesFirewalls:
		// An unknown type is an error for this caller, because the object may be a mistyped NodeFirewall.
		at.name = kindAndName(at.node, t.Kind)
		r.decoder.addFieldError(at, "apiVersion", fmt.Sprintf("%s %s is not supported: use %s with one of the kinds %s",
			t.APIVersion, t.Kind, kinds.APIVersion, strings.Join(kinds.Names(), ", ")))
	case !isKnown:
		// Remove line breaks, because commands print the type in a YAML comment.
		r.notes.omit(strings.Join(strings.Fields(t.APIVersion+" "+t.Kind), " "), at.describe(t.Kind))
	case t.Kind == kinds.NodeFirewall && r.evaluatesFirewalls:
		if firewall, decoded := r.decoder.decodeNodeFirewall(at, t); decoded {
			r.objects.firewalls = append(r.objects.firewalls, firewall)
		}
		return true
	case t.Kind == kinds.NodeFirewall && !isTemplate(at.node):
		since := len(r.decoder.validationErrors)
		r.decoder.decodeNodeFirewall(at, t)
		if valueAt(at.node, "metadata", "uid") != nil && valueAt(at.node, "metadata", "resourceVersion") != nil {
			r.decoder.downgradeToNotes(since)
		}
		r.notes.omit(t.Kind, at.describe(t.Kind))
	case t.Kind == kinds.EgressGateway:
		duplicates := r.notes.duplicateCount
		gateway, valid := r.decoder.decodeEgressGateway(at)
		if r.notes.duplicateCount > duplicates {
			return true
		}
		if valid && r.unevaluated != nil {
			r.objects.gateways = append(r.objects.gateways, gateway)
			return true
		}
		r.notes.omit(t.Kind, at.describe(t.Kind))
	default:
		r.notes.omit(t.Kind, at.describe(t.Kind))
	}
	return false
}

// decodeEgressGateway validates an EgressGateway as the API server and the agents would.
func (d *objectDecoder) decodeEgressGateway(at objectLocation) (parsed egress.Object, valid bool) {
	var o struct {
		metav1.TypeMeta   `json:",inline"`
		metav1.ObjectMeta `json:"metadata"`
		Explicit          bool          `json:"explicit"`
		MatchAll          []string      `json:"matchAll"`
		Spec              egress.Spec   `json:"spec"`
		Status            egress.Status `json:"status"`
	}
	if isTemplate(at.node) || d.rejectExplicitInSpec(at, kinds.EgressGateway) || !d.decodeObject(&at, kinds.EgressGateway, &o, "status") {
		return parsed, false
	}
	before := len(d.validationErrors)
	d.rejectNullSelectorFields(at, before)
	e := explicitRules{d, at, o.Explicit, o.MatchAll}
	e.checkMatchAll("namespaces", "pods")
	if s := o.Spec.Subject; s.Pods != nil {
		for _, field := range []string{"namespaceSelector", "podSelector"} {
			if pods := valueAt(at.node, "spec", "subject", "pods"); pods != nil && !hasField(pods, field) {
				d.addFieldError(at, "spec.subject.pods."+field, "is missing")
			}
		}
		e.checkSelector("spec.subject.pods.namespaceSelector", "namespaces", s.Pods.NamespaceSelector)
		e.checkSelector("spec.subject.pods.podSelector", "pods", s.Pods.PodSelector)
	} else if s.Namespaces != nil {
		e.checkSelector("spec.subject.namespaces", "namespaces", *s.Namespaces)
	} else {
		d.addFieldError(at, "spec.subject", "must have either namespaces or pods")
	}
	if at.allowsPlaceholders {
		o.Spec = withoutPlaceholders(o.Spec, at.node)
	}
	parsed = egress.Parse(o.Spec)
	parsed.Name, parsed.Created = o.Name, o.CreationTimestamp.Time
	if !parsed.Accepted() && len(d.validationErrors) == before {
		d.addErrorAtLine(at, lineOf(at.node, "spec"), "", parsed.Message)
		if isFromAPIServer(&o) {
			d.downgradeToNotes(before)
		} else if d.readsOldVersion && isStorableGateway(o.Spec) {
			d.setOutcome(before, objectStored)
			return parsed, true
		}
	}
	return parsed, parsed.Accepted()
}
