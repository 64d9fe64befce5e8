package admission

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	admission1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/admission/plugin/cel"
	"k8s.io/apiserver/pkg/admission/plugin/policy/validating"
	celconfig "k8s.io/apiserver/pkg/apis/cel"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/cel/environment"
)

const notReadyTaint = "kith.network/agent-not-ready"

// TestAgentMayOnlyClearItsTaintAndCondition checks that, besides its annotations, an agent may only remove its startup
// taint and set NetworkUnavailable to False. Every other field of a Node is protected, including those that later
// Kubernetes versions may add.
func TestAgentMayOnlyClearItsTaintAndCondition(t *testing.T) {
	const (
		spec, status = "", "status"
		nothing      = "only change a Node's annotations, startup taint"
		taint        = "only remove the taint"
		condition    = "only set the condition NetworkUnavailable"
	)
	set := func(kind corev1.NodeConditionType, to corev1.ConditionStatus) func(*corev1.Node) {
		return func(n *corev1.Node) {
			i := slices.IndexFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool { return c.Type == kind })
			if i < 0 {
				n.Status.Conditions = append(n.Status.Conditions, corev1.NodeCondition{Type: kind})
				i = len(n.Status.Conditions) - 1
			}
			n.Status.Conditions[i].Status, n.Status.Conditions[i].Reason = to, "Changed"
		}
	}
	without := func(keys ...string) func(*corev1.Node) {
		return func(n *corev1.Node) {
			n.Spec.Taints = slices.DeleteFunc(n.Spec.Taints, func(t corev1.Taint) bool { return slices.Contains(keys, t.Key) })
		}
	}
	evaluate := compilePolicy(t, "kith-node")
	for _, tt := range []struct {
		name        string
		subresource string
		change      func(*corev1.Node)
		wantDenial  string
	}{
		{"nothing", spec, func(*corev1.Node) {}, ""},
		{"an annotation", spec, func(n *corev1.Node) { n.Annotations = map[string]string{"kith.network/claim": "x"} }, ""},
		{"foreign annotation", spec, func(n *corev1.Node) { n.Annotations = map[string]string{"example.com/x": "x"} }, "annotations kith.network/*"},
		{"remove Kith's taint", spec, without(notReadyTaint), ""},
		{"remove only one of Kith's taints", spec, func(n *corev1.Node) { n.Spec.Taints = n.Spec.Taints[1:] }, taint},
		{"remove a foreign taint", spec, without("example.com/dedicated"), taint},
		{"remove all taints", spec, func(n *corev1.Node) { n.Spec.Taints = nil }, taint},
		{"our taint with another effect", spec, func(n *corev1.Node) { n.Spec.Taints[0].Effect = corev1.TaintEffectPreferNoSchedule }, taint},
		{"one more of our taint", spec, func(n *corev1.Node) { n.Spec.Taints = append(n.Spec.Taints, n.Spec.Taints[0]) }, taint},
		{"a new taint", spec, func(n *corev1.Node) {
			without(notReadyTaint)(n)
			n.Spec.Taints = append(n.Spec.Taints, corev1.Taint{Key: "example.com/x", Effect: corev1.TaintEffectNoExecute})
		}, taint},
		{"another value of a taint", spec, func(n *corev1.Node) { n.Spec.Taints[1].Value = "x" }, taint},
		{"cordon", spec, func(n *corev1.Node) { n.Spec.Unschedulable = true }, nothing},
		{"pod CIDR", spec, func(n *corev1.Node) { n.Spec.PodCIDRs = []string{"10.9.0.0/24"} }, nothing},
		{"remove the provider ID", spec, func(n *corev1.Node) { n.Spec.ProviderID = "" }, nothing},
		{"label", spec, func(n *corev1.Node) { n.Labels = map[string]string{"x": "y"} }, nothing},

		{"NetworkUnavailable False", status, set(corev1.NodeNetworkUnavailable, corev1.ConditionFalse), ""},
		{"NetworkUnavailable False with a foreign annotation", status, func(n *corev1.Node) {
			set(corev1.NodeNetworkUnavailable, corev1.ConditionFalse)(n)
			n.Annotations = map[string]string{"example.com/x": "x"}
		}, "annotations kith.network/*"},
		{"NetworkUnavailable True", status, set(corev1.NodeNetworkUnavailable, corev1.ConditionTrue), condition},
		{"NetworkUnavailable True for a new signing key", status, func(n *corev1.Node) {
			n.Status.Conditions[1].Status, n.Status.Conditions[1].Reason = corev1.ConditionTrue, "KithKeyNotAccepted"
		}, ""},
		{"NetworkUnavailable Unknown", status, set(corev1.NodeNetworkUnavailable, corev1.ConditionUnknown), condition},
		{"remove NetworkUnavailable", status, func(n *corev1.Node) { n.Status.Conditions = n.Status.Conditions[:1] }, condition},
		{"duplicate NetworkUnavailable", status, func(n *corev1.Node) {
			set(corev1.NodeNetworkUnavailable, corev1.ConditionFalse)(n)
			n.Status.Conditions = append(n.Status.Conditions, n.Status.Conditions[1])
		}, condition},
		{"ready", status, set(corev1.NodeReady, corev1.ConditionTrue), condition},
		{"a new condition", status, set("Other", corev1.ConditionFalse), condition},
		{"remove all conditions", status, func(n *corev1.Node) { n.Status.Conditions = nil }, condition},
		{"address", status, func(n *corev1.Node) { n.Status.Addresses[0].Address = "192.0.2.9" }, nothing},
		{"remove all addresses", status, func(n *corev1.Node) { n.Status.Addresses = nil }, nothing},
		// the capacity is empty both before and after, so this is not a change
		{"capacity", status, func(n *corev1.Node) { n.Status.Capacity = corev1.ResourceList{} }, ""},
		{"kubelet's version", status, func(n *corev1.Node) { n.Status.NodeInfo.KubeletVersion = "v0" }, nothing},
		{"a volume", status, func(n *corev1.Node) { n.Status.VolumesInUse = []corev1.UniqueVolumeName{"x"} }, nothing},
		{"another subresource", "other", func(*corev1.Node) {}, "only patch Nodes that exist"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before := newUnreadyNode()
			after := before.DeepCopy()
			tt.change(after)
			got := evaluate(before, after, tt.subresource)
			if tt.wantDenial == "" && len(got) > 0 || tt.wantDenial != "" && !strings.Contains(strings.Join(got, "\n"), tt.wantDenial) {
				t.Errorf("got the denials %q, want %q", got, tt.wantDenial)
			}
		})
	}
}

// newUnreadyNode returns a Node that is waiting for its agent, and has taints and conditions from other controllers.
func newUnreadyNode() *corev1.Node {
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "n1"},
		Spec: corev1.NodeSpec{ProviderID: "cloud://1", PodCIDR: "10.1.0.0/24", PodCIDRs: []string{"10.1.0.0/24"}, Taints: []corev1.Taint{
			{Key: notReadyTaint, Effect: corev1.TaintEffectNoExecute}, {Key: "example.com/dedicated", Effect: corev1.TaintEffectNoSchedule},
			{Key: notReadyTaint, Effect: corev1.TaintEffectNoSchedule}}},
		Status: corev1.NodeStatus{
			Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2.1"}},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionFalse},
				{Type: corev1.NodeNetworkUnavailable, Status: corev1.ConditionTrue, Reason: "NoRouteCreated"}},
		},
	}
}

// compilePolicy compiles an admission policy from deploy/kith.yaml. The returned function evaluates a Node update as if
// the agent of node n1 made it, and returns the reasons for denying the update.
func compilePolicy(t *testing.T, name string) func(before, after *corev1.Node, subresource string) []string {
	t.Helper()
	evaluate := compileValidations(t, name)
	agent := &user.DefaultInfo{Extra: map[string][]string{"authentication.kubernetes.io/node-name": {"n1"}}}
	kind, resource := corev1.SchemeGroupVersion.WithKind("Node"), corev1.SchemeGroupVersion.WithResource("nodes")
	return func(before, after *corev1.Node, subresource string) []string {
		return evaluate(admission.NewAttributesRecord(after, before, kind, "", before.Name, resource, subresource, admission.Update, &metav1.UpdateOptions{}, false, agent))
	}
}

// compileValidations compiles the validations of an admission policy from deploy/kith.yaml. The returned function gives
// the reasons for denying a request.
func compileValidations(t *testing.T, name string) func(admission.Attributes) []string {
	t.Helper()
	p := readShippedPolicy(t, name)
	compiler, err := cel.NewCompositedCompiler(environment.MustBaseEnvSet(environment.DefaultCompatibilityVersion()))
	if err != nil {
		t.Fatal(err)
	}
	has := cel.OptionalVariableDeclarations{HasAuthorizer: true}
	var variables []cel.NamedExpressionAccessor
	for _, v := range p.Spec.Variables {
		variables = append(variables, &validating.Variable{Name: v.Name, Expression: v.Expression})
	}
	compiler.CompileAndStoreVariables(variables, has, environment.StoredExpressions)
	var checks []cel.ExpressionAccessor
	for _, v := range p.Spec.Validations {
		checks = append(checks, &validating.ValidationCondition{Expression: v.Expression, Message: v.Message, Reason: v.Reason})
	}
	none := compiler.CompileCondition(nil, has, environment.StoredExpressions)
	validator := validating.NewValidator(compiler.CompileCondition(checks, has, environment.StoredExpressions), nil, none, none, p.Spec.FailurePolicy, nil)
	return func(request admission.Attributes) (denied []string) {
		result := validator.Validate(t.Context(), request.GetResource(), &admission.VersionedAttributes{
			Attributes: request, VersionedKind: request.GetKind(),
			VersionedObject: admission.NewLazyObject(request.GetObject()), VersionedOldObject: admission.NewLazyObject(request.GetOldObject()),
		}, nil, nil, celconfig.RuntimeCELCostBudget, authorizer.AuthorizerFunc(allowAdminToExec))
		for _, d := range result.Decisions {
			if d.Action != validating.ActionAdmit {
				denied = append(denied, d.Message)
			}
		}
		return denied
	}
}

// allowAdminToExec authorizes only the user "admin", and only to exec into the agents.
func allowAdminToExec(_ context.Context, a authorizer.Attributes) (authorizer.Decision, string, error) {
	request := []string{a.GetUser().GetName(), a.GetVerb(), a.GetNamespace(), a.GetResource(), a.GetSubresource()}
	if strings.Join(request, " ") == "admin create kith-system pods exec" {
		return authorizer.DecisionAllow, "", nil
	}
	return authorizer.DecisionNoOpinion, "", nil
}

// readShippedPolicy reads an admission policy from deploy/kith.yaml.
func readShippedPolicy(t *testing.T, name string) admission1.ValidatingAdmissionPolicy {
	t.Helper()
	text, err := os.ReadFile("../../deploy/kith.yaml")
	if err != nil {
		t.Fatal(err)
	}
	documents := yaml.NewYAMLOrJSONDecoder(bytes.NewReader(text), 4096)
	for {
		var p admission1.ValidatingAdmissionPolicy
		if err := documents.Decode(&p); errors.Is(err, io.EOF) {
			t.Fatalf("the manifest has no admission policy %s", name)
		} else if err == nil && p.Kind == "ValidatingAdmissionPolicy" && p.Name == name {
			return p
		}
	}
}
