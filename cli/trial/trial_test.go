package trial

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// TestConfirmationDeadlineDependsOnFastestNodeClock checks that the user must confirm before the policies expire on the
// node whose clock is furthest ahead, regardless of this machine's clock.
func TestConfirmationDeadlineDependsOnFastestNodeClock(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	for _, tt := range []struct {
		clockOffsets                  string // clock offsets of n1, n2 and n3
		confirm                       time.Duration
		until, confirmBy, firstExpiry time.Duration // relative to now
		wantNote                      string
	}{
		{"0s 0s 0s", 5 * time.Minute, 5 * time.Minute, 270 * time.Second, 5 * time.Minute, ""},
		{"0s 0s 30s", 5 * time.Minute, 5 * time.Minute, 240 * time.Second, 270 * time.Second, "expire on n3 30s before they do on n1"},
		{"-30s 0s 0s", 5 * time.Minute, 5 * time.Minute, 270 * time.Second, 5 * time.Minute, "expire on n3 30s before they do on n1"},
		{"1h 1h 1h", 20 * time.Second, time.Hour + 20*time.Second, 15 * time.Second, 20 * time.Second, ""},
		{"0s 0s 4m", 5 * time.Minute, 5 * time.Minute, 30 * time.Second, time.Minute, "the clock of n3 is ahead of that of n1 by 4m0s"},
	} {
		ahead := map[string]time.Duration{}
		for i, text := range strings.Fields(tt.clockOffsets) {
			ahead[fmt.Sprint("n", i+1)], _ = time.ParseDuration(text)
		}
		p, err := planTrial(now, tt.confirm, ahead)
		note := strings.Join(p.notes, "\n")
		if err != nil {
			note = err.Error()
		}
		if p.expiry.Sub(now) != tt.until || p.confirmBy.Sub(now) != tt.confirmBy || p.firstExpiry.Sub(now) != tt.firstExpiry || !strings.Contains(note, tt.wantNote) || tt.wantNote == "" && note != "" {
			t.Errorf("%+v: got until %v, confirm by %v, first expiry %v, note %q", tt, p.expiry.Sub(now), p.confirmBy.Sub(now), p.firstExpiry.Sub(now), note)
		}
	}
}

// TestPoliciesAreKeptOnlyIfConfirmedByUserOrAutomatically checks whether and when policies are kept, for each
// combination of the user's answer, --yes-if-quiet and observed problems.
func TestPoliciesAreKeptOnlyIfConfirmedByUserOrAutomatically(t *testing.T) {
	for _, tt := range []struct {
		name     string
		answer   string // the user's input, which arrives after one minute
		problems int
		quiet    bool
		keep     bool
		after    time.Duration
	}{
		{"yes", "y\n", 0, false, true, time.Minute}, {"no", "\n", 0, true, false, time.Minute}, {"yes despite problems", "yes\n", 2, true, true, time.Minute},
		{"no answer", "", 0, false, false, 4 * time.Minute}, {"automatic confirmation without problems", "", 0, true, true, 4 * time.Minute}, {"automatic confirmation with a problem", "", 1, true, false, 4 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			start, problems, answers := time.Now(), make(chan string), make(chan bool, 1)
			go func() {
				for range tt.problems {
					problems <- "denied"
				}
				time.Sleep(time.Minute)
				if yes, answered := <-readAnswer(strings.NewReader(tt.answer)); answered {
					answers <- yes
				}
				close(answers)
			}()
			j := confirmation{plan: trialPlan{confirmBy: start.Add(4 * time.Minute)}, problems: problems, answers: answers, keepIfNoProblems: tt.quiet, report: func(string) {}}
			j.findMissedProblems = func() []string { return nil }
			keep, seen := j.wait(t.Context())
			if keep != tt.keep || seen != tt.problems || time.Since(start) != tt.after {
				t.Errorf("%+v: got kept %t with %d problems after %v", tt, keep, seen, time.Since(start))
			}
		})
	}
}

// TestAutomaticConfirmationChecksStoredFlowRecords checks that silence on the live flow streams is not enough to
// confirm the policies. The records stored on the nodes must also show no denial.
func TestAutomaticConfirmationChecksStoredFlowRecords(t *testing.T) {
	policies, agents := []string{"shop/api"}, []cluster.Agent{{Node: "n1"}, {Node: "n2"}}
	denied := func(by string) flow.Record {
		return flow.Record{Node: "n1", Verdict: flow.Denied, Protocol: "TCP", Decision: &flow.Decision{IsolatedBy: []string{by}}}
	}
	for _, tt := range []struct {
		name    string
		records []flow.Record
		failed  error  // the error from querying node n2
		want    string // substring of the only problem; empty if the policies are kept
	}{
		{name: "no records"},
		{name: "denied by another policy", records: []flow.Record{denied("shop/web")}},
		{name: "denied twice", records: []flow.Record{denied("shop/api"), denied("shop/api")}, want: "shop/api"},
		{name: "lost records", records: []flow.Record{{Node: "n1", Verdict: flow.Denied, Lost: 3}}, want: "n1: 3 records of denied traffic are missing"},
		{name: "no response", failed: context.DeadlineExceeded, want: "cannot observe denied flows on n2"},
	} {
		var printed []string
		j := confirmation{plan: trialPlan{confirmBy: time.Now()}, keepIfNoProblems: true, report: func(text string) { printed = append(printed, text) }}
		j.findMissedProblems = func() []string { return recordedProblems(policies, tt.records, agents, []error{nil, tt.failed}) }
		keep, problems := j.wait(t.Context())
		if keep != (tt.want == "") || problems != len(printed) || problems > 1 || !strings.Contains(strings.Join(printed, ""), tt.want) {
			t.Errorf("%s: kept %t after %d problems %q, want %q", tt.name, keep, problems, printed, tt.want)
		}
	}
}

// fakeAPIServer is an API server that stores objects by URL path.
type fakeAPIServer map[string]*unstructured.Unstructured

func (all fakeAPIServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	refuse := func(code int, reason metav1.StatusReason) {
		w.WriteHeader(code)
		_ = json.NewEncoder(w).Encode(metav1.Status{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Status"}, Status: "Failure", Code: int32(code), Reason: reason, Message: "the server says " + string(reason)})
	}
	u := &unstructured.Unstructured{}
	_ = json.NewDecoder(r.Body).Decode(&u.Object)
	at := r.URL.Path
	if r.Method == http.MethodPost {
		at = path.Join(at, u.GetName())
	}
	_, exists := all[at]
	switch {
	case slices.Contains([]string{"pods", "nodes", "networkpolicies", "nodefirewalls"}, path.Base(at)):
		var items []any
		for name, item := range all {
			if dir := path.Dir(name); dir == at || strings.Replace(dir, "/namespaces/shop", "", 1) == at {
				items = append(items, item.Object)
			}
		}
		u.Object = map[string]any{"apiVersion": "v1", "kind": "ObjectList", "items": items}
	case r.Method == http.MethodPost && exists:
		refuse(http.StatusConflict, metav1.StatusReasonAlreadyExists)
		return
	case r.Method != http.MethodPost && !exists:
		refuse(http.StatusNotFound, metav1.StatusReasonNotFound)
		return
	case r.Method == http.MethodDelete:
		delete(all, at)
	case r.Method == http.MethodGet:
		u = all[at]
	case r.URL.Query().Get("dryRun") == "":
		all[at] = u
	}
	_ = json.NewEncoder(w).Encode(u.Object)
}

// TestTrialExpiresNewVersionAndRestoresOld checks that a new policy expires, that the old version of an existing policy
// resumes when the new one expires, and that a confirmed policy looks as if kubectl had applied it.
func TestTrialExpiresNewVersionAndRestoresOld(t *testing.T) {
	api := fakeAPIServer{}
	server := httptest.NewServer(api)
	defer server.Close()
	client, err := cluster.New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	until := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	startTrial := func(manifests ...string) (*trial, string) {
		var out strings.Builder
		tr := &trial{Client: client, expiry: until, out: &out}
		for _, text := range manifests {
			name, spec, _ := strings.Cut(text, " ")
			o, err := newTrialPolicy(policy.Name{Namespace: "shop", Name: name}, fmt.Appendf(nil, "metadata: {name: %s, labels: {v: x}}\nspec: {podSelector: {matchLabels: {app: %s}}}", name, spec))
			if err != nil {
				t.Fatal(err)
			}
			tr.policies = append(tr.policies, o)
		}
		if err := tr.start(context.Background()); err != nil {
			t.Fatal(err)
		}
		return tr, out.String()
	}
	wantPolicies := func(when string, want ...string) {
		t.Helper()
		for _, text := range want {
			name, rest, _ := strings.Cut(text, " ")
			u := api["/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/"+name]
			if u == nil {
				t.Fatalf("%s: %s is missing", when, name)
			}
			app, _, _ := unstructured.NestedString(u.Object, "spec", "podSelector", "matchLabels", "app")
			a := u.GetAnnotations()
			if got := strings.TrimSpace(fmt.Sprint(app, " from=", a[policy.EnforceFromKey], " until=", a[policy.EnforceUntilKey])); got != rest {
				t.Errorf("%s: %s is %q, want %q", when, name, got, rest)
			}
		}
		if len(api) != len(want) {
			t.Errorf("%s: %d policies, want %d", when, len(api), len(want))
		}
	}
	at := "2026-03-04T05:06:07Z"
	startTrial("api one")
	wantPolicies("tried", "api one from= until="+at)
	tr, _ := startTrial("api two")
	wantPolicies("replaced", "api two from= until="+at)
	if err := tr.makePermanent(context.Background()); err != nil {
		t.Fatal(err)
	}
	wantPolicies("kept", "api two from= until=")
	if tr, printed := startTrial("api two"); len(tr.trialNames()) > 0 || printed != "shop/api unchanged\n" {
		t.Errorf("reapplied: got %q, want the policy to be unchanged", printed)
	}
	tr, _ = startTrial("api declined", "web declined")
	if err := tr.undo(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantPolicies("undone", "api two from= until=")
	startTrial("api three")
	tr, printed := startTrial("api four")
	wantPolicies("new version in a copy", "api two from="+at+" until=", "api-trial four from= until="+at)
	if names := tr.trialNames(); len(names) != 1 || names[0] != "shop/api-trial" || !strings.Contains(printed, "shop/api is suspended") {
		t.Errorf("got names %v and output %q, want shop/api-trial and a suspended shop/api", names, printed)
	}
	if err := tr.makePermanent(context.Background()); err != nil {
		t.Fatal(err)
	}
	wantPolicies("new version confirmed", "api four from= until=")
	policies := "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/"
	api[policies+"api"].SetAnnotations(labels.Merge(api[policies+"api"].GetAnnotations(), map[string]string{identity.ModeKey: "audit"}))
	tr, _ = startTrial("api four")
	wantPolicies("out of audit mode", "api four from="+at+" until=", "api-trial four from= until="+at)
	if !strings.Contains(api[policies+"api-trial"].GetAnnotations()[lastAppliedAnnotation], at) {
		t.Error("the last-applied annotation lacks the expiry time, so kubectl apply would not remove it")
	}
	if err := tr.makePermanent(context.Background()); err != nil {
		t.Fatal(err)
	}
	wantPolicies("kept, and enforced", "api four from= until=")
	for _, u := range api {
		a := u.GetAnnotations()
		if !strings.Contains(a[lastAppliedAnnotation], `"app":"four"`) || strings.Contains(a[lastAppliedAnnotation], at) || a[identity.ModeKey] != "" {
			t.Errorf("got annotations %v, want the confirmed manifest as last applied, and no audit mode", a)
		}
	}
	api["/api/v1/namespaces/shop"] = &unstructured.Unstructured{Object: map[string]any{"apiVersion": "v1", "kind": "Namespace", "metadata": map[string]any{"annotations": map[string]any{identity.ModeKey: "audit"}}}}
	tr, _ = startTrial("api four")
	delete(api, "/api/v1/namespaces/shop")
	if err := tr.makePermanent(context.Background()); err != nil {
		t.Fatal(err)
	}
	wantPolicies("kept in a namespace in audit mode", "api four from= until=")
	if mode := api[policies+"api"].GetAnnotations()[identity.ModeKey]; mode != "enforce" {
		t.Errorf("in a namespace in audit mode: got mode %q, want enforce", mode)
	}
	if strings.Contains(api[policies+"api"].GetAnnotations()[lastAppliedAnnotation], identity.ModeKey) {
		t.Error("kubectl apply would put the kept policy back into audit mode")
	}
}

// TestTrialPreservesChangesByOtherClients checks that a trial does not overwrite an existing enforcement window, an
// unrelated policy with the name that it needs, or a concurrent edit. It must also not report a deleted policy as kept.
func TestTrialPreservesChangesByOtherClients(t *testing.T) {
	const at = "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/"
	object := func(name, app, key, value string) *unstructured.Unstructured {
		u := &unstructured.Unstructured{Object: map[string]any{"spec": map[string]any{"podSelector": map[string]any{"matchLabels": map[string]any{"app": app}}}}}
		u.SetName(name)
		u.SetAPIVersion("networking.k8s.io/v1")
		u.SetKind("NetworkPolicy")
		return withAnnotation(*u, key, value)
	}
	for _, tt := range []struct {
		name         string
		existing     []*unstructured.Unstructured
		duringTrial  func(fakeAPIServer)
		wantStartErr string // substring of the expected error
		wantKeepErr  string
	}{
		{name: "existing policy has an enforcement period", existing: []*unstructured.Unstructured{object("api", "old", policy.EnforceUntilKey, "2027-01-01T00:00:00Z")}, wantStartErr: "its own enforcement period"},
		{name: "trial name is taken by another policy", existing: []*unstructured.Unstructured{object("api", "old", "", ""), object("api-trial", "x", "", "")}, wantStartErr: "shop/api-trial, which another policy uses"},
		{name: "policy deleted during the trial", duringTrial: func(api fakeAPIServer) { delete(api, at+"api") }, wantKeepErr: "the server says NotFound"},
		{name: "policy changed during the trial", duringTrial: func(api fakeAPIServer) { api[at+"api"] = object("api", "third", "", "") }, wantKeepErr: "modified during the trial"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			api := fakeAPIServer{}
			for _, u := range tt.existing {
				api[at+u.GetName()] = u
			}
			server := httptest.NewServer(api)
			defer server.Close()
			client, err := cluster.New(&rest.Config{Host: server.URL}, 0)
			if err != nil {
				t.Fatal(err)
			}
			o, err := newTrialPolicy(policy.Name{Namespace: "shop", Name: "api"}, []byte("metadata: {name: api}\nspec: {podSelector: {matchLabels: {app: new}}}"))
			if err != nil {
				t.Fatal(err)
			}
			tr := &trial{Client: client, expiry: time.Unix(1_800_000_000, 0), out: io.Discard, policies: []*trialPolicy{o}}
			if err := tr.start(t.Context()); !errorMatches(err, tt.wantStartErr) {
				t.Errorf("start: got %v, want %q", err, tt.wantStartErr)
			}
			if tt.wantStartErr != "" {
				for _, u := range tt.existing {
					if now := api[at+u.GetName()]; now != u {
						t.Errorf("%s was modified: %v", u.GetName(), now)
					}
				}
				return
			}
			tt.duringTrial(api)
			if err := tr.makePermanent(t.Context()); !errorMatches(err, tt.wantKeepErr) {
				t.Errorf("makePermanent: got %v, want %q", err, tt.wantKeepErr)
			}
			if count := len(api); !errorMatches(tr.undo(t.Context()), tt.wantKeepErr) || len(api) != count {
				t.Errorf("undo: got %d policies, want %d and the error %q", len(api), count, tt.wantKeepErr)
			}
		})
	}
	if _, err := newTrialPolicy(policy.Name{Name: "api"}, []byte("metadata: {name: api, annotations: {"+policy.EnforceFromKey+": x}}")); !errorMatches(err, policy.EnforceFromKey) {
		t.Errorf("a manifest with its own enforcement period: %v", err)
	}
}

// TestDenialsAreAttributedToTrialPolicies checks which denied flows count as caused by a trial. That includes a flow
// that only the suspended old version allowed, even if the record names another policy as isolating the pod.
func TestDenialsAreAttributedToTrialPolicies(t *testing.T) {
	names := []string{"shop/api-trial"}
	for _, tt := range []struct {
		name string
		r    flow.Record
		want bool
	}{
		{"isolated by the trial policy", flow.Record{Decision: &flow.Decision{IsolatedBy: []string{"shop/deny", "shop/api-trial"}}}, true},
		{"isolated by another policy", flow.Record{Decision: &flow.Decision{IsolatedBy: []string{"shop/deny"}}}, false},
		{"allowed by the suspended version", flow.Record{Decision: &flow.Decision{IsolatedBy: []string{"shop/deny"}}, Audit: &flow.Audit{Verdict: flow.Allowed, Decision: flow.Decision{Policy: "shop/api"}}}, true},
		{"allowed by another policy in audit mode", flow.Record{Decision: &flow.Decision{}, Audit: &flow.Audit{Verdict: flow.Allowed, Decision: flow.Decision{Policy: "shop/web"}}}, false},
	} {
		if got := deniedByTrial(tt.r, names); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

// errorMatches reports whether err contains text or, if text is empty, whether err is nil.
func errorMatches(err error, text string) bool {
	if text == "" {
		return err == nil
	}
	return err != nil && strings.Contains(err.Error(), text)
}
