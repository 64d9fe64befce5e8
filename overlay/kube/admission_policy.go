package kube

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	admission1 "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/yaml"
)

// admissionPolicy is a ValidatingAdmissionPolicy and its binding, as Kith ships them.
type admissionPolicy struct {
	policy  admission1.ValidatingAdmissionPolicy
	binding admission1.ValidatingAdmissionPolicyBinding
}

// riskIfMissing describes the attack that the policy prevents.
func (a admissionPolicy) riskIfMissing() string {
	return map[string]string{
		"kith-node":        "an agent can impersonate any other node",
		"kith-annotations": "any user who can patch Nodes can impersonate any node",
		"kith-pod-cidrs":   "a kubelet can request any pod CIDR",
		"kith-secret":      "an agent can create Secrets with any name",
		"kith-history":     "an agent can create any number of TrafficHistory objects, and block the deletion of namespaces",
		"kith-status":      "an agent can forge the status and the signing key that another agent publishes",
	}[a.policy.Name]
}

const admissionRemedy = "apply Kith's manifest (kith.yaml, or the chart) again; the policies need Kubernetes 1.30 or newer"

// parseAdmissionPolicies parses YAML documents, and pairs each policy with the binding of the same name.
func parseAdmissionPolicies(text string) ([]admissionPolicy, error) {
	var all []admissionPolicy
	bindings := map[string]admission1.ValidatingAdmissionPolicyBinding{}
	for _, document := range strings.Split(text, "\n---\n") {
		var kind metav1.TypeMeta
		if err := yaml.Unmarshal([]byte(document), &kind); err != nil {
			return nil, fmt.Errorf("read shipped admission policy: %w", err)
		}
		var err error
		if kind.Kind == "ValidatingAdmissionPolicy" {
			var a admissionPolicy
			err = yaml.UnmarshalStrict([]byte(document), &a.policy)
			all = append(all, a)
		} else {
			var b admission1.ValidatingAdmissionPolicyBinding
			err = yaml.UnmarshalStrict([]byte(document), &b)
			bindings[b.Name] = b
		}
		if err != nil {
			return nil, fmt.Errorf("read shipped %s: %w", kind.Kind, err)
		}
	}
	for i := range all {
		all[i].binding = bindings[all[i].policy.Name]
	}
	return all, nil
}

// checkInstalled compares the policy installed in the cluster with the shipped policy. It returns a message if the
// installed policy is missing, unreadable or weaker, and "" otherwise.
func (a admissionPolicy) checkInstalled(ctx context.Context, client kubernetes.Interface) (string, error) {
	name, api := a.policy.Name, client.AdmissionregistrationV1()
	var weak []string
	policy, err := api.ValidatingAdmissionPolicies().Get(ctx, name, metav1.GetOptions{})
	if err == nil {
		weak = weakenedPolicyFields(a.policy.Spec, policy.Spec)
		var binding *admission1.ValidatingAdmissionPolicyBinding
		if binding, err = api.ValidatingAdmissionPolicyBindings().Get(ctx, name, metav1.GetOptions{}); err == nil {
			weak = append(weak, weakenedBindingFields(name, binding.Spec)...)
		}
	}
	switch {
	case apierrors.IsNotFound(err):
		return fmt.Sprintf("admission policy %s or its binding is missing: %s: %s", name, a.riskIfMissing(), admissionRemedy), nil
	case apierrors.IsForbidden(err):
		return fmt.Sprintf("admission policy %s cannot be read with the agent's RBAC permissions: without it, %s: %s", name, a.riskIfMissing(), admissionRemedy), nil
	case err != nil:
		return "", fmt.Errorf("get admission policy %s: %w", name, err)
	case len(weak) > 0:
		return fmt.Sprintf("admission policy %s differs from the one in this version of Kith (%s): %s: %s",
			name, strings.Join(weak, ", "), a.riskIfMissing(), admissionRemedy), nil
	}
	return "", nil
}

// weakenedPolicyFields returns the fields in which got is less strict than want. A stricter policy is accepted.
func weakenedPolicyFields(want, got admission1.ValidatingAdmissionPolicySpec) []string {
	var weak []string
	report := func(part string, differs bool) {
		if differs {
			weak = append(weak, part)
		}
	}
	report("failurePolicy", got.FailurePolicy != nil && *got.FailurePolicy != admission1.Fail)
	report("paramKind", got.ParamKind != nil)
	constraints := got.MatchConstraints.DeepCopy()
	if constraints != nil && reflect.DeepEqual(constraints.NamespaceSelector, want.MatchConstraints.NamespaceSelector) {
		constraints.NamespaceSelector = nil // the shipped policy has the same selector
	}
	report("matchConstraints", !excludesNothing(constraints) || got.MatchConstraints == nil ||
		!containsRules(got.MatchConstraints.ResourceRules, want.MatchConstraints.ResourceRules))
	report("matchConditions", !isSubset(got.MatchConditions, want.MatchConditions))
	report("variables", !isSubset(want.Variables, got.Variables))
	report("validations", !isSubset(validationExpressions(want.Validations), validationExpressions(got.Validations)))
	return weak
}

func weakenedBindingFields(name string, got admission1.ValidatingAdmissionPolicyBindingSpec) []string {
	if got.PolicyName != name || got.ParamRef != nil || !excludesNothing(got.MatchResources) ||
		got.MatchResources != nil && len(got.MatchResources.ResourceRules) > 0 ||
		!slices.Contains(got.ValidationActions, admission1.Deny) {
		return []string{"binding"}
	}
	return nil
}

// excludesNothing reports whether m adds no selector or exclusion, so that it matches every object covered by its
// resource rules, in every API version.
func excludesNothing(m *admission1.MatchResources) bool {
	everything := func(s *metav1.LabelSelector) bool {
		return s == nil || len(s.MatchLabels)+len(s.MatchExpressions) == 0
	}
	return m == nil || len(m.ExcludeResourceRules) == 0 && everything(m.NamespaceSelector) && everything(m.ObjectSelector) &&
		(m.MatchPolicy == nil || *m.MatchPolicy == admission1.Equivalent)
}

// containsRules reports whether got includes every rule of want. An unset scope counts as "*", the API server's
// default.
func containsRules(got, want []admission1.NamedRuleWithOperations) bool {
	all := admission1.AllScopes
	scoped := func(rules []admission1.NamedRuleWithOperations) []admission1.NamedRuleWithOperations {
		rules = slices.Clone(rules)
		for i := range rules {
			if rules[i].Scope == nil {
				rules[i].Scope = &all
			}
		}
		return rules
	}
	return isSubset(scoped(want), scoped(got))
}

func validationExpressions(all []admission1.Validation) []string {
	var out []string
	for _, v := range all {
		out = append(out, v.Expression)
	}
	return out
}

// isSubset reports whether every element of subset is deeply equal to an element of superset.
func isSubset[T any](subset, superset []T) bool {
	for i := range subset {
		if !slices.ContainsFunc(superset, func(o T) bool { return reflect.DeepEqual(o, subset[i]) }) {
			return false
		}
	}
	return true
}
