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
func (r *reader) readKithKind(src sourceObject, t metav1.TypeMeta) (evaluated bool) {
	isKnown := t.APIVersion == kinds.APIVersion && slices.Contains(kinds.Names(), t.Kind)
	onlyValidates := !r.evaluatesFirewalls && r.unevaluated == nil
	if isKnown && onlyValidates && containsPlaceholder(src.node) {
		src.allowsPlaceholders = true
		r.notes.withPlaceholders = append(r.notes.withPlaceholders, src.describe(t.Kind))
	}
	switch {
	case !isKnown && r.evaluatesFirewalls:
		// An unknown type is an error for this caller, because the object may be a mistyped NodeFirewall.
		src.name = kindAndName(src.node, t.Kind)
		r.decoder.addFieldError(src, "apiVersion", fmt.Sprintf("%s %s is not supported: use %s with one of the kinds %s",
			t.APIVersion, t.Kind, kinds.APIVersion, strings.Join(kinds.Names(), ", ")))
	case !isKnown:
		// Remove line breaks, because commands print the type in a YAML comment.
		r.notes.omit(strings.Join(strings.Fields(t.APIVersion+" "+t.Kind), " "), src.describe(t.Kind))
	case t.Kind == kinds.NodeFirewall && r.evaluatesFirewalls:
		if firewall, decoded := r.decoder.decodeNodeFirewall(src, t); decoded {
			r.objects.firewalls = append(r.objects.firewalls, firewall)
		}
		return true
	case t.Kind == kinds.NodeFirewall && !isTemplate(src.node):
		since := len(r.decoder.validationErrors)
		r.decoder.decodeNodeFirewall(src, t)
		if valueAtKeys(src.node, "metadata", "uid") != nil && valueAtKeys(src.node, "metadata", "resourceVersion") != nil {
			r.decoder.downgradeToNotes(since)
		}
		r.notes.omit(t.Kind, src.describe(t.Kind))
	case t.Kind == kinds.EgressGateway:
		duplicates := r.notes.duplicateCount
		gateway, valid := r.decoder.decodeEgressGateway(src)
		if r.notes.duplicateCount > duplicates {
			return true
		}
		if valid && r.unevaluated != nil {
			r.objects.gateways = append(r.objects.gateways, gateway)
			return true
		}
		r.notes.omit(t.Kind, src.describe(t.Kind))
	default:
		r.notes.omit(t.Kind, src.describe(t.Kind))
	}
	return false
}

// decodeEgressGateway validates an EgressGateway as the API server and the agents would.
func (d *objectDecoder) decodeEgressGateway(src sourceObject) (parsed egress.EgressGateway, valid bool) {
	var o struct {
		metav1.TypeMeta   `json:",inline"`
		metav1.ObjectMeta `json:"metadata"`
		Explicit          bool          `json:"explicit"`
		MatchAll          []string      `json:"matchAll"`
		Spec              egress.Spec   `json:"spec"`
		Status            egress.Status `json:"status"`
	}
	if isTemplate(src.node) || d.rejectExplicitInSpec(src, kinds.EgressGateway) || !d.decodeObject(&src, kinds.EgressGateway, &o, "status") {
		return parsed, false
	}
	before := len(d.validationErrors)
	d.rejectNullSelectorFields(src, before)
	e := explicitRules{d, src, o.Explicit, o.MatchAll}
	e.checkMatchAll("namespaces", "pods")
	if s := o.Spec.Subject; s.Pods != nil {
		for _, field := range []string{"namespaceSelector", "podSelector"} {
			if pods := valueAtKeys(src.node, "spec", "subject", "pods"); pods != nil && !hasField(pods, field) {
				d.addFieldError(src, "spec.subject.pods."+field, "is missing")
			}
		}
		e.checkSelector("spec.subject.pods.namespaceSelector", "namespaces", s.Pods.NamespaceSelector)
		e.checkSelector("spec.subject.pods.podSelector", "pods", s.Pods.PodSelector)
	} else if s.Namespaces != nil {
		e.checkSelector("spec.subject.namespaces", "namespaces", *s.Namespaces)
	} else {
		d.addFieldError(src, "spec.subject", "must have either namespaces or pods")
	}
	if src.allowsPlaceholders {
		o.Spec = withoutPlaceholders(o.Spec, src.node)
	}
	parsed = egress.Parse(o.Spec)
	parsed.Name, parsed.Created = o.Name, o.CreationTimestamp.Time
	if !parsed.Accepted() && len(d.validationErrors) == before {
		d.addErrorAtLine(src, lineOf(src.node, "spec"), "", parsed.Message)
		if isFromAPIServer(&o) {
			d.downgradeToNotes(before)
		} else if d.readsOldVersion && isStorableGateway(o.Spec) {
			d.setOutcome(before, objectStored)
			return parsed, true
		}
	}
	return parsed, parsed.Accepted()
}
