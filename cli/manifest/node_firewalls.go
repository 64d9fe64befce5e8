package manifest

import (
	"encoding/json"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	utiljson "k8s.io/apimachinery/pkg/util/json"

	"github.com/kithnet/kith/policy/nodefirewall"
)

// NodeFirewall is a valid NodeFirewall with its manifest.
type NodeFirewall struct {
	nodefirewall.NodeFirewall
	Manifest unstructured.Unstructured
}

// decodeNodeFirewall validates a NodeFirewall as the API server and the agents would.
func (d *objectDecoder) decodeNodeFirewall(src sourceObject, t metav1.TypeMeta) (f NodeFirewall, decoded bool) {
	var o struct {
		metav1.TypeMeta   `json:",inline"`
		metav1.ObjectMeta `json:"metadata"`
		Explicit          bool            `json:"explicit"`
		MatchAll          []string        `json:"matchAll"`
		Spec              json.RawMessage `json:"spec"`
		Status            json.RawMessage `json:"status"`
	}
	if d.rejectExplicitInSpec(src, t.Kind) || !d.decodeObject(&src, nodefirewall.Kind, &o) {
		return f, false
	}
	var spec any
	_ = utiljson.Unmarshal(o.Spec, &spec) // fails only without a spec, which Parse reports
	// Copy only what users write, so that the output of kubectl get can be applied again.
	u := unstructured.Unstructured{Object: map[string]any{"apiVersion": t.APIVersion, "kind": t.Kind, "spec": spec}}
	if o.Explicit {
		u.Object["explicit"] = true
	}
	if o.MatchAll != nil {
		_ = unstructured.SetNestedStringSlice(u.Object, o.MatchAll, "matchAll") // fails only for a nested field
	}
	u.SetName(o.Name)
	u.SetLabels(o.Labels)
	delete(o.Annotations, nodefirewall.LastAppliedAnnotation)
	u.SetAnnotations(o.Annotations)
	f = NodeFirewall{nodefirewall.Parse(&u), u}
	f.Errors = slices.DeleteFunc(f.Errors, func(e nodefirewall.FieldError) bool { return src.skipsValue(e.Field) })
	const maxErrors = 20
	for _, e := range f.Errors[:min(len(f.Errors), maxErrors)] {
		since := len(d.validationErrors)
		d.addFieldError(src, e.Field, e.Message)
		if isFromAPIServer(&o) || isStorableFirewallField(src.node, e.Field) {
			d.setOutcome(since, objectStored)
		}
	}
	if len(f.Errors) == 0 {
		explicitRules{d, src, o.Explicit, o.MatchAll}.checkFirewall(f)
	}
	return f, true
}
