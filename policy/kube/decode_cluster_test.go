package kube

import (
	"encoding/json"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

// TestUndecodableFieldsFailClosed checks that a field of the wrong type is treated like an invalid value, and that the
// other fields keep their meaning.
func TestUndecodableFieldsFailClosed(t *testing.T) {
	const (
		validHead            = `metadata: {name: b}, spec: {tier: Baseline, priority: 7, subject: {pods: {podSelector: {matchLabels: {app: x}}}}`
		acceptPassDeny       = `ingress: [{name: one, action: Accept, from: [{namespaces: {}}]}, {action: Pass, from: [{namespaces: {}}]}, {action: Deny, from: [{namespaces: {}}]}]`
		selectsAppX          = "b on app=x\n"
		selectsAllPods       = "b on everything\n"
		acceptsNothing       = "ingress: isolated, 3 rules\n  0: ; \n  1: Deny pods {everything} of namespaces {everything}; any port\n  2: Deny pods {everything} of namespaces {everything}; any port\n"
		deniesIngress        = "ingress: isolated, 1 rules\n  0: Deny anybody; any port\n"
		deniesBothDirections = "ingress: isolated, 1 rules\n  0: Deny anybody; any port\negress: isolated, 1 rules\n  0: Deny anybody; any port\n"
		egressNotIsolated    = "egress: not isolated\n"
	)
	for _, tt := range []struct{ text, field, want string }{
		{`{metadata: {name: b}, spec: {tier: Baseline, priority: five, subject: {pods: {podSelector: {matchLabels: {app: x}}}}, ` + acceptPassDeny + `}}`, "spec.priority", selectsAppX + acceptsNothing + egressNotIsolated},
		{`{metadata: {name: b}, spec: {tier: [Baseline], priority: 7, subject: {pods: {podSelector: {matchLabels: {app: x}}}}, ` + acceptPassDeny + `}}`, "spec.tier", selectsAppX + acceptsNothing + egressNotIsolated},
		{`{metadata: {name: b}, spec: {tier: Baseline, priority: 7, subject: {pods: {podSelector: {matchLabels: {app: 5}}}}, ` + acceptPassDeny + `}}`, "spec.subject", selectsAllPods + acceptsNothing + egressNotIsolated},
		{`{` + validHead + `, ingress: [{action: Accept, from: [{namespaces: {}}], protocols: any}]}}`, "spec.ingress[0]", selectsAppX + "ingress: isolated, 1 rules\n  0: ; \n" + egressNotIsolated},
		{`{` + validHead + `, ingress: [{action: Pass, from: [{namespaces: {matchLabels: {a: 5}}}]}]}}`, "spec.ingress[0]", selectsAppX + deniesIngress + egressNotIsolated},
		{`{` + validHead + `, ingress: [{action: 5, from: [{namespaces: {}}]}]}}`, "spec.ingress[0]", selectsAppX + deniesIngress + egressNotIsolated},
		{`{` + validHead + `, ingress: [rule]}}`, "spec.ingress[0]", selectsAppX + deniesIngress + egressNotIsolated},
		{`{` + validHead + `, ingress: {action: Accept}}}`, "spec.ingress", selectsAppX + deniesIngress + egressNotIsolated},
		{`{metadata: {name: b}, spec: later}`, "spec", selectsAllPods + deniesBothDirections},
	} {
		t.Run(tt.field, func(t *testing.T) {
			p, decodeProblems, problems := translateUnstructured(parseUnstructured(t, tt.text))
			if len(decodeProblems) != 1 || decodeProblems[0].Field != tt.field || decodeProblems[0].Fix == "" || decodeProblems[0].Policy.String() != "b" {
				t.Errorf("got decoding problems %+v, want one for %s", decodeProblems, tt.field)
			}
			if d := cmp.Diff(decodeProblems, problems); d != "" {
				t.Errorf("problems (-decoding +all)\n%s", d)
			}
			if d := cmp.Diff(tt.want, describePolicy(p)); d != "" {
				t.Errorf("(-want +got)\n%s", d)
			}
		})
	}
}

func denyAllWithPriority(t *testing.T, version string, priority any) *unstructured.Unstructured {
	t.Helper()
	u := parseUnstructured(t, denyAllYAML)
	u.SetResourceVersion(version)
	if err := unstructured.SetNestedField(u.Object, priority, "spec", "priority"); err != nil {
		t.Fatal(err)
	}
	return u
}

// TestUndecodablePolicyKeepsPreviousVersion checks that an undecodable policy keeps its last good version. If there is
// no good version (at startup, or after the policy was deleted or re-created), the policy fails closed. In both cases
// it is reported as refused and does not block CatchUp.
func TestUndecodablePolicyKeepsPreviousVersion(t *testing.T) {
	var known atomic.Bool
	known.Store(true)
	w, client, changes := startClusterWatch(t, &known, denyAllWithPriority(t, "1", "five"))
	update := func(u *unstructured.Unstructured) {
		t.Helper()
		if _, err := client.Resource(v1alpha2Resource).Update(t.Context(), u, metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	expectChange := func(when string, priority int32, problems int) {
		t.Helper()
		c := nextChange(t, changes)
		if c.Put == nil || c.Put.Priority != priority || (*c.Put.Ingress)[0].Action != policy.Deny || len(c.Problems) != problems {
			t.Fatalf("%s: got %+v, want a Deny policy with priority %d and %d problems", when, c, priority, problems)
		}
		if err := w.CatchUp(t.Context(), identity.PodKey{}); err != nil {
			t.Fatalf("%s: CatchUp: %v", when, err)
		}
		want := map[int]metav1.ConditionStatus{0: metav1.ConditionTrue, 1: metav1.ConditionFalse}[problems]
		if accepted := statusesWithLiveNodes([]ClusterPolicyState{*c.ClusterPolicy}, nil, testNow)[0].Conditions[0]; accepted.Type != conditionAccepted || accepted.Status != want {
			t.Errorf("%s: got condition %+v, want Accepted=%s", when, accepted, want)
		}
		if problems > 0 && c.Problems[0].Field != "spec.priority" {
			t.Errorf("%s: got problems %+v, want one for spec.priority", when, c.Problems)
		}
	}
	expectChange("bad at start", 0, 1)
	kithtest.Eventually(t, "synced", w.HasSynced)
	update(denyAllWithPriority(t, "2", int64(5)))
	expectChange("corrected", 5, 0)
	update(denyAllWithPriority(t, "3", "five"))
	expectChange("bad, with a previous version", 5, 1)
	update(denyAllWithPriority(t, "4", int64(6)))
	expectChange("corrected again", 6, 0)
	// the mode annotation applies even if the spec cannot be decoded
	for i, mode := range []string{"audit", "enforce"} {
		u := denyAllWithPriority(t, "4"+mode, any([]any{int64(6), "five"}[i]))
		u.SetAnnotations(map[string]string{identity.ModeKey: mode})
		update(u)
		if c := nextChange(t, changes); c.Put == nil || c.Put.Priority != 6 || c.ClusterPolicy.Audited != (mode == "audit") || c.Put.InAudit("") != c.ClusterPolicy.Audited {
			t.Errorf("got a change that is not in mode %s with priority 6: %+v", mode, c)
		}
	}
	other := denyAllWithPriority(t, "5", "five")
	other.SetUID("u2")
	update(other)
	expectChange("recreated under its name", 0, 1)
	update(denyAllWithPriority(t, "6", int64(6)))
	expectChange("known again", 6, 0)
	if err := client.Resource(v1alpha2Resource).Delete(t.Context(), "a", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if c := nextChange(t, changes); c.Name.String() != "a" || c.Put != nil || len(c.Problems) != 0 {
		t.Errorf("got %+v, want the deletion of a", c)
	}
	if _, err := client.Resource(v1alpha2Resource).Create(t.Context(), denyAllWithPriority(t, "7", "five"), metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	expectChange("bad after the deletion", 0, 1)
}

func TestReadConditionsSkipsMalformedEntries(t *testing.T) {
	got := readConditions(parseUnstructured(t, `{status: {conditions: [{type: Accepted, status: "True"}, {type: 5}, later]}}`))
	if d := cmp.Diff([]metav1.Condition{{Type: conditionAccepted, Status: metav1.ConditionTrue}}, got); d != "" {
		t.Error(d)
	}
	if got := readConditions(parseUnstructured(t, `{status: later}`)); got != nil {
		t.Errorf("got conditions %v, want none", got)
	}
}

// FuzzReadObject checks that translateUnstructured reports a decoding problem if and only if the object does not match
// the schema. For objects that match, the result must equal that of TranslateCluster.
func FuzzReadObject(f *testing.F) {
	f.Add(denyAllYAML)
	f.Add(`{spec: {tier: Admin, priority: 1.5, subject: {namespaces: {matchLabels: {a: 1}}}, egress: [{action: [], to: 5}, null, {to: [null]}]}}`)
	f.Fuzz(func(t *testing.T, text string) {
		fields, err := decodeYAMLFields(text)
		if err != nil {
			return
		}
		u := &unstructured.Unstructured{Object: fields}
		p, decodeProblems, problems := translateUnstructured(u)
		if p.Subject == nil || p.Namespaces == nil || len(decodeProblems) > len(problems) {
			t.Fatalf("got subject %v in namespaces %v, and decoding problems %v among %v; want both selectors, and all problems listed", p.Subject, p.Namespaces, decodeProblems, problems)
		}
		spec, err := json.Marshal(map[string]any{"spec": u.Object["spec"]})
		if err != nil {
			t.Fatal(err)
		}
		var cnp policyv1alpha2.ClusterNetworkPolicy
		err = runtime.DefaultUnstructuredConverter.FromUnstructured(map[string]any{"spec": u.Object["spec"]}, &cnp)
		if (err != nil) != (len(decodeProblems) > 0) {
			t.Fatalf("%s: decoding the whole object returned %v, but got decoding problems %v", spec, err, decodeProblems)
		}
		if err != nil {
			return
		}
		cnp.Name = u.GetName()
		want, wantProblems := TranslateCluster(&cnp)
		if d := cmp.Diff(describePolicy(want), describePolicy(p)); d != "" || len(wantProblems) != len(problems) {
			t.Errorf("%s: problems %v, want %v; (-want +got)\n%s", spec, problems, wantProblems, d)
		}
	})
}
