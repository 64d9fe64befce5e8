package manifest

import (
	"strings"

	"go.yaml.in/yaml/v3"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/suggest"
)

// isPolicyKind reports whether kind is NetworkPolicy or ClusterNetworkPolicy. It ignores case, so that a mistyped kind
// is reported instead of skipped.
func isPolicyKind(kind string) bool {
	return strings.EqualFold(kind, "NetworkPolicy") || strings.EqualFold(kind, "ClusterNetworkPolicy")
}

func (r *reader) readNetworkPolicy(src sourceObject) {
	var o networkingv1.NetworkPolicy
	before := len(r.decoder.validationErrors)
	if !r.decoder.decodeObject(&src, "NetworkPolicy", &o, "status") && len(r.decoder.validationErrors) == before {
		return
	}
	if isFromAPIServer(&o) {
		defer r.decoder.downgradeToNotes(len(r.decoder.validationErrors))
	}
	p, problems := policykube.Translate(&o)
	decoded := len(r.decoder.validationErrors)
	r.addPolicy(src, p, problems, before)
	if len(problems) > 0 && isStorableNetworkPolicy(&o) {
		r.decoder.setOutcome(decoded, objectStored)
	}
	r.objects.recordLimitedPolicy(src, p, &o)
	r.collectPolicy(src, p, &o)
	// The default deny that replaces such a policy keeps its label if the client only adds labels.
	if o.Labels[suggest.ModeLabel] == suggest.ModeNamespace && len(p.AllRules()) > 0 {
		r.suggest.NamespacePolicies[p.Key()] = true
	}
	r.decoder.validateStrictly(src, &o)
	labels, _ := nullSelectorFields(src.node)
	for _, field := range labels {
		r.notes.nullLabels = append(r.notes.nullLabels, p.Key().String()+" "+field)
	}
}

func (r *reader) readClusterNetworkPolicy(src sourceObject) {
	if d := r.decoder; d.readsOldVersion {
		since := len(d.validationErrors)
		src.name = kindAndName(src.node, "ClusterNetworkPolicy")
		d.rejectNullSelectorFields(src, since)
		d.setOutcome(since, objectStored)
		dropNullFields(src.node)
	}
	var o policyv1alpha2.ClusterNetworkPolicy
	before := len(r.decoder.validationErrors)
	if !r.decoder.decodeObject(&src, "ClusterNetworkPolicy", &o, "status") && len(r.decoder.validationErrors) == before {
		return
	}
	_, spec := childNode(src.node, "spec")
	for _, field := range []string{"tier", "priority", "subject"} {
		if spec == nil || !hasField(spec, field) {
			r.decoder.addFieldError(src, "spec."+field, "is missing")
		}
	}
	if isFromAPIServer(&o) {
		defer r.decoder.downgradeToNotes(len(r.decoder.validationErrors))
	}
	p, problems := policykube.TranslateCluster(&o)
	decoded := len(r.decoder.validationErrors)
	r.addPolicy(src, p, problems, before)
	r.objects.recordLimitedPolicy(src, p, &o)
	r.collectPolicy(src, p, nil)
	if o.Labels[suggest.ModeLabel] == suggest.ModeNamespace {
		r.suggest.NamespacePolicies[p.Key()] = true
	}
	if spec != nil {
		r.decoder.validateSpec(src, r.decoder.clusterPolicySchema(), before)
		r.decoder.rejectNullSelectorFields(src, before)
		if len(r.decoder.validationErrors) > decoded && r.decoder.isStorableClusterPolicy(spec, problems) {
			r.decoder.setOutcome(decoded, objectStored)
		}
	}
}

func hasField(node *yaml.Node, field string) bool {
	_, value := childNode(node, field)
	return value != nil && resolveAlias(value).Tag != "!!null"
}

// addPolicy adds a translated policy to the cluster, and reports its problems. To avoid duplicate errors, it skips
// fields for which one was recorded at or after index since of r.decoder.validationErrors.
func (r *reader) addPolicy(src sourceObject, p policy.Policy, problems []policykube.Problem, since int) {
	var unreported []policykube.Problem
	for _, problem := range problems {
		switch {
		// An invalid mode or enforcement-time annotation causes only a note. The API server accepts any annotation
		// value, so an error would let any tenant make the command fail for everyone.
		case problem.Field == policykube.ModeField:
			r.notes.unknownModes = append(r.notes.unknownModes, p.Key().String())
		case strings.HasPrefix(problem.Field, policykube.WindowFieldPrefix):
			r.notes.invalidEnforcementWindows = append(r.notes.invalidEnforcementWindows, p.Key().String())
		case !r.decoder.alreadyReported(problem.Field, since):
			unreported = append(unreported, problem)
		}
	}
	for _, problem := range unreported {
		r.decoder.addFieldError(src, problem.Field, problem.Message+"; "+problem.Fix)
	}
	if len(unreported) > 0 {
		r.objects.invalidPolicies[p.Key()] = unreported[0].Field + ": " + unreported[0].Message + "; " + unreported[0].Fix
	}
	r.objects.cluster.Policies = append(r.objects.cluster.Policies, p)
	if !r.keepSources {
		return
	}
	if text, err := yaml.Marshal(src.node); err == nil {
		r.objects.sources[p.Key()] = text
	}
}
