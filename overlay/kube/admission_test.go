package kube

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	admission1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/deploy"
)

// TestPermissionToAnnotateOtherNodeIsReported checks that being allowed to annotate another Node is logged and reported
// as a problem, that a denial clears the problem, and that other errors keep the previous result.
func TestPermissionToAnnotateOtherNodeIsReported(t *testing.T) {
	client := fake.NewClientset()
	var apiErr error
	client.PrependReactor("patch", "nodes", func(action ktesting.Action) (bool, runtime.Object, error) {
		patch, ok := action.(ktesting.PatchActionImpl)
		if !ok || patch.Name != "n2" || len(patch.PatchOptions.DryRun) != 1 {
			t.Errorf("not a dry run on the other node: %+v", action)
		}
		return true, &corev1.Node{}, apiErr
	})
	var log bytes.Buffer
	nodes := New(client, "n1", slog.New(slog.NewTextHandler(&log, nil)))
	c := &AdmissionCheck{nodes: nodes}
	for _, name := range []string{"n1", "n2"} {
		if err := c.tryAnnotateOtherNode(t.Context()); err == nil || len(c.Problems()) > 0 {
			t.Errorf("without another Node: %v, problems %q", err, c.Problems())
		}
		if err := nodes.informer.GetStore().Add(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}); err != nil {
			t.Fatal(err)
		}
	}
	forbidden := apierrors.NewForbidden(corev1.Resource("nodes"), "n2", errors.New("only its own"))
	for _, step := range []struct {
		apiErr      error
		wantProblem bool
	}{{forbidden, false}, {nil, true}, {errors.New("away"), true}, {forbidden, false}, {errors.New("away"), false}} {
		apiErr = step.apiErr
		err := c.tryAnnotateOtherNode(t.Context())
		if reported := strings.Contains(strings.Join(c.Problems(), ""), "any node can impersonate any other"); reported != step.wantProblem {
			t.Errorf("API error %v: problem reported: %t, want %t (%v)", step.apiErr, reported, step.wantProblem, err)
		}
	}
	if !strings.Contains(log.String(), "level=ERROR") {
		t.Errorf("got no error in the log: %s", &log)
	}
}

func TestAdmissionPoliciesThatApplyJustAfterStartAreNotReported(t *testing.T) {
	policies, bindings, shipped := manifestAdmissionObjects(t)
	for delay, want := range map[time.Duration]int{8 * time.Second: 0, time.Hour: len(shipped) + 1} {
		synctest.Test(t, func(t *testing.T) {
			client := fake.NewClientset(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1"}}, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n2"}})
			start := time.Now()
			client.PrependReactor("patch", "nodes", func(ktesting.Action) (bool, runtime.Object, error) {
				return time.Since(start) >= delay, nil, apierrors.NewForbidden(corev1.Resource("nodes"), "n2", nil)
			})
			time.AfterFunc(delay, func() {
				for name := range policies {
					_, _ = client.Tracker().Add(policies[name]), client.Tracker().Add(bindings[name])
				}
			})
			nodes := New(client, "n1", slog.New(slog.DiscardHandler))
			c := &AdmissionCheck{nodes: nodes, shippedPolicies: shipped}
			// The test ends before a recheck could clear a false report.
			ctx, cancel := context.WithTimeout(t.Context(), minRecheckInterval-time.Second)
			defer cancel()
			go func() { _ = nodes.Run(ctx) }()
			if err := c.Run(ctx); err != nil || len(c.Problems()) != want {
				t.Errorf("policies apply after %s: got problems %q and error %v, want %d problems", delay, c.Problems(), err, want)
			}
		})
	}
}

// newPolicyCheck returns an AdmissionCheck that compares the policies in client with shipped.
func newPolicyCheck(client kubernetes.Interface, shipped []admissionPolicy) *AdmissionCheck {
	return &AdmissionCheck{nodes: &Nodes{client: client, log: slog.New(slog.DiscardHandler)}, shippedPolicies: shipped}
}

// manifestAdmissionObjects returns the shipped policies and bindings as the API server would return them, with defaults
// filled in.
func manifestAdmissionObjects(t *testing.T) (policies map[string]*admission1.ValidatingAdmissionPolicy, bindings map[string]*admission1.ValidatingAdmissionPolicyBinding, shipped []admissionPolicy) {
	t.Helper()
	shipped, err := parseAdmissionPolicies(deploy.AdmissionPolicies("kith-system"))
	if err != nil {
		t.Fatal(err)
	}
	policies, bindings = map[string]*admission1.ValidatingAdmissionPolicy{}, map[string]*admission1.ValidatingAdmissionPolicyBinding{}
	scope, equivalent := admission1.AllScopes, admission1.Equivalent
	for _, a := range shipped {
		p := a.policy.DeepCopy()
		for i := range p.Spec.MatchConstraints.ResourceRules {
			p.Spec.MatchConstraints.ResourceRules[i].Scope = &scope
		}
		p.Spec.MatchConstraints.MatchPolicy = &equivalent
		p.Spec.MatchConstraints.NamespaceSelector, p.Spec.MatchConstraints.ObjectSelector = &metav1.LabelSelector{}, &metav1.LabelSelector{}
		policies[p.Name], bindings[p.Name] = p, a.binding.DeepCopy()
	}
	return policies, bindings, shipped
}

// TestWeakenedAdmissionPolicyIsReported checks that a missing or weakened policy is reported with its name and the
// remedy, and that a stricter policy is accepted.
func TestWeakenedAdmissionPolicyIsReported(t *testing.T) {
	type (
		policy  = admission1.ValidatingAdmissionPolicy
		binding = admission1.ValidatingAdmissionPolicyBinding
	)
	ignore, exact := admission1.Ignore, admission1.Exact
	selector := &metav1.LabelSelector{MatchLabels: map[string]string{"a": "b"}}
	for name, test := range map[string]struct {
		change    func(*policy, *binding)
		wantField string
	}{
		"as shipped": {func(*policy, *binding) {}, ""},
		"additional validation": {func(p *policy, _ *binding) {
			p.Spec.Validations = append(p.Spec.Validations, admission1.Validation{Expression: "false"})
		}, ""},
		"match condition removed": {func(p *policy, _ *binding) { p.Spec.MatchConditions = p.Spec.MatchConditions[1:] }, ""},
		"no policy":               {func(p *policy, _ *binding) { p.Name = "" }, "missing"},
		"no binding":              {func(_ *policy, b *binding) { b.Name = "" }, "missing"},
		"fails open":              {func(p *policy, _ *binding) { p.Spec.FailurePolicy = &ignore }, "(failurePolicy)"},
		"policy takes parameters": {func(p *policy, _ *binding) { p.Spec.ParamKind = &admission1.ParamKind{} }, "(paramKind)"},
		"no match constraints":    {func(p *policy, _ *binding) { p.Spec.MatchConstraints = nil }, "(matchConstraints)"},
		"other resources":         {func(p *policy, _ *binding) { p.Spec.MatchConstraints.ResourceRules[0].Resources = []string{"pods"} }, "(matchConstraints)"},
		"not on create": {func(p *policy, _ *binding) {
			p.Spec.MatchConstraints.ResourceRules[0].Operations = []admission1.OperationType{"UPDATE"}
		}, "(matchConstraints)"},
		"exact versions":        {func(p *policy, _ *binding) { p.Spec.MatchConstraints.MatchPolicy = &exact }, "(matchConstraints)"},
		"object selector added": {func(p *policy, _ *binding) { p.Spec.MatchConstraints.ObjectSelector = selector }, "(matchConstraints)"},
		"resources excluded": {func(p *policy, _ *binding) {
			p.Spec.MatchConstraints.ExcludeResourceRules = p.Spec.MatchConstraints.ResourceRules
		}, "(matchConstraints)"},
		"match condition added": {func(p *policy, _ *binding) {
			p.Spec.MatchConditions = append(p.Spec.MatchConditions, admission1.MatchCondition{Name: "x", Expression: "false"})
		}, "(matchConditions)"},
		"match condition changed":          {func(p *policy, _ *binding) { p.Spec.MatchConditions[0].Expression = "false" }, "(matchConditions)"},
		"variable changed":                 {func(p *policy, _ *binding) { p.Spec.Variables[0].Expression = "{}" }, "(variables)"},
		"validation changed":               {func(p *policy, _ *binding) { p.Spec.Validations[0].Expression = "true" }, "(validations)"},
		"only warns":                       {func(_ *policy, b *binding) { b.Spec.ValidationActions = []admission1.ValidationAction{admission1.Warn} }, "(binding)"},
		"binding refers to another policy": {func(_ *policy, b *binding) { b.Spec.PolicyName = "kith-node" }, "(binding)"},
		"binding has a namespace selector": {func(_ *policy, b *binding) {
			b.Spec.MatchResources = &admission1.MatchResources{NamespaceSelector: selector}
		}, "(binding)"},
		"binding has parameters": {func(_ *policy, b *binding) { b.Spec.ParamRef = &admission1.ParamRef{} }, "(binding)"},
	} {
		for _, about := range []string{"kith-annotations", "kith-pod-cidrs"} {
			policies, bindings, shipped := manifestAdmissionObjects(t)
			test.change(policies[about], bindings[about])
			client := fake.NewClientset()
			for policyName, p := range policies {
				if p.Name == policyName {
					_ = client.Tracker().Add(p)
				}
				if bindings[policyName].Name == policyName {
					_ = client.Tracker().Add(bindings[policyName])
				}
			}
			c := newPolicyCheck(client, shipped)
			if err := c.comparePolicies(t.Context()); err != nil {
				t.Fatal(err)
			}
			got := c.Problems()
			switch {
			case test.wantField == "" && len(got) != 0:
				t.Errorf("%s: got problems %q, want none", name, got)
			case test.wantField != "" && (len(got) != 1 || !strings.Contains(got[0], about) || !strings.Contains(got[0], test.wantField) || !strings.Contains(got[0], "apply Kith's manifest")):
				t.Errorf("%s of %s: got problems %q, want one with the policy, field and remedy", name, about, got)
			}
		}
	}
}

// TestUnreadableAdmissionPoliciesAreReported checks that a Forbidden response is reported for each policy, that other
// errors keep the previous result, and that the agents' RBAC role names every shipped policy.
func TestUnreadableAdmissionPoliciesAreReported(t *testing.T) {
	_, _, shipped := manifestAdmissionObjects(t)
	client := fake.NewClientset()
	var apiErr error
	client.PrependReactor("get", "validatingadmissionpolicies", func(ktesting.Action) (bool, runtime.Object, error) {
		return true, &admission1.ValidatingAdmissionPolicy{}, apiErr
	})
	c := newPolicyCheck(client, shipped)
	apiErr = apierrors.NewForbidden(admission1.Resource("validatingadmissionpolicies"), "x", nil)
	if err := c.comparePolicies(t.Context()); err != nil || len(c.Problems()) != 6 {
		t.Errorf("got problems %q and error %v, want six problems", c.Problems(), err)
	}
	apiErr = errors.New("away")
	if err := c.comparePolicies(t.Context()); err == nil || len(c.Problems()) != 6 {
		t.Errorf("got problems %q and error %v, want six problems", c.Problems(), err)
	}
	role, err := os.ReadFile("../../deploy/helm/kith/templates/rbac.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range shipped {
		if a.riskIfMissing() == "" || a.binding.Name != a.policy.Name || !strings.Contains(string(role), a.policy.Name) {
			t.Errorf("%s: risk %q, binding %q", a.policy.Name, a.riskIfMissing(), a.binding.Name)
		}
	}
}

// TestAdmissionPoliciesUseAgentNamespace checks that the expected policies refer to the agents' namespace, and that
// policies installed for another namespace count as weakened, because they would not match the agents.
func TestAdmissionPoliciesUseAgentNamespace(t *testing.T) {
	text := deploy.AdmissionPolicies("network")
	if strings.Contains(text, "{{") || strings.Contains(text, "kith-system") || !strings.Contains(text, "system:serviceaccount:network:kith") {
		t.Errorf("policies for another namespace:\n%s", text)
	}
	here, err := parseAdmissionPolicies(text)
	if err != nil {
		t.Fatal(err)
	}
	_, _, usual := manifestAdmissionObjects(t)
	for i := range here {
		weak := weakenedPolicyFields(here[i].policy.Spec, usual[i].policy.Spec)
		if about := here[i].policy.Name != "kith-pod-cidrs"; (len(weak) > 0) != about {
			t.Errorf("%s of another namespace: %v", here[i].policy.Name, weak)
		}
	}
}
