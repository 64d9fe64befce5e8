package kube

import (
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/internal/kube/crdwatch"
	"github.com/kithnet/kith/policy"
)

// translateUnstructured is TranslateCluster for an object that may not match the supported schema, such as an object
// from another release of the CRD. A part that cannot be decoded is treated as invalid:
//   - An undecodable rule fails closed.
//   - If the tier, priority or subject is undecodable, the policy gets the earliest position or widest scope that it
//     could have. Its Accept rules then match nothing, and its Pass rules deny.
//   - If the ingress or egress field is not a list, that direction denies everything.
//
// decodeProblems lists the parts that could not be decoded. problems contains decodeProblems and all validation
// problems.
func translateUnstructured(u *unstructured.Unstructured) (p policy.Policy, decodeProblems, problems []Problem) {
	r := specDecoder{translator{policyName: policy.Name{Name: u.GetName()}}}
	cnp := policyv1alpha2.ClusterNetworkPolicy{Spec: r.decodeSpec(u.Object["spec"])}
	cnp.Name, cnp.Annotations = u.GetName(), u.GetAnnotations()
	p, problems = TranslateCluster(&cnp)
	if slices.ContainsFunc(r.problems, func(q Problem) bool { return q.Field == "spec.priority" }) {
		makeDenyOnly(p.Ingress)
		makeDenyOnly(p.Egress)
	}
	problems = slices.DeleteFunc(problems, func(q Problem) bool {
		return slices.ContainsFunc(r.problems, func(part Problem) bool { return strings.HasPrefix(q.Field, part.Field) })
	})
	return p, r.problems, append(slices.Clone(r.problems), problems...)
}

// specDecoder decodes a policy's spec field by field. A field that cannot be decoded stays zero and is recorded as a
// problem.
type specDecoder struct{ translator }

func (d *specDecoder) addSchemaProblem(field string, err error) {
	d.addProblem(field, "use the schema of the CRD that is installed with Kith", "the field does not match the supported schema: %v", err)
}

func (d *specDecoder) decodeSpec(v any) policyv1alpha2.ClusterNetworkPolicySpec {
	fields, err := crdwatch.Decode[map[string]any](v)
	if err != nil {
		d.addSchemaProblem("spec", err)
		return policyv1alpha2.ClusterNetworkPolicySpec{
			Ingress: make([]policyv1alpha2.ClusterNetworkPolicyIngressRule, 1),
			Egress:  make([]policyv1alpha2.ClusterNetworkPolicyEgressRule, 1),
		}
	}
	return policyv1alpha2.ClusterNetworkPolicySpec{
		Tier:     decodeField[policyv1alpha2.Tier](d, fields, "tier"),
		Priority: decodeField[int32](d, fields, "priority"),
		Subject:  decodeField[policyv1alpha2.ClusterNetworkPolicySubject](d, fields, "subject"),
		Ingress:  decodeRules[policyv1alpha2.ClusterNetworkPolicyIngressRule](d, fields, "ingress"),
		Egress:   decodeRules[policyv1alpha2.ClusterNetworkPolicyEgressRule](d, fields, "egress"),
	}
}

func decodeField[T any](r *specDecoder, fields map[string]any, name string) T {
	out, err := crdwatch.Decode[T](fields[name])
	if err != nil {
		r.addSchemaProblem("spec."+name, err)
	}
	return out
}

// decodeRules decodes a list of rules. A rule that cannot be decoded keeps only its index and action. It then has no
// peers, which is invalid, so translation makes it fail closed. If the action is invalid too, the rule denies
// everything.
func decodeRules[T any](r *specDecoder, fields map[string]any, name string) []T {
	list, err := crdwatch.Decode[[]any](fields[name])
	if err != nil {
		r.addSchemaProblem("spec."+name, err)
		return make([]T, 1)
	}
	rules := make([]T, len(list))
	for i, v := range list {
		if rules[i], err = crdwatch.Decode[T](v); err != nil {
			r.addSchemaProblem(fmt.Sprintf("spec.%s[%d]", name, i), err)
			rule, _ := v.(map[string]any)
			rules[i], _ = crdwatch.Decode[T](map[string]any{"action": rule["action"]})
		}
	}
	return rules
}

// readConditions returns the status conditions of u. It skips malformed conditions, which can only come from other
// controllers.
func readConditions(u *unstructured.Unstructured) []metav1.Condition {
	status, _ := u.Object["status"].(map[string]any)
	list, _ := status["conditions"].([]any)
	var out []metav1.Condition
	for _, v := range list {
		if c, err := crdwatch.Decode[metav1.Condition](v); err == nil {
			out = append(out, c)
		}
	}
	return out
}
