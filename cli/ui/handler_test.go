package ui

import (
	"context"
	"errors"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/ui/traffic"
	"github.com/kithnet/kith/policy/flow"
)

// idleCluster is a Cluster without pods or flows. It implements only the methods that the tests call.
type idleCluster struct{ Cluster }

func (idleCluster) Inventory(context.Context) (Inventory, error) {
	return Inventory{Cluster: "lab"}, nil
}
func (idleCluster) Mesh(context.Context) (Mesh, error) { return Mesh{}, errors.New("no node answers") }
func (idleCluster) Trace(_ context.Context, from, to string) (Trace, error) {
	return Trace{From: from, To: to}, nil
}

// TestHandlerRejectsCrossOriginAndUnauthorizedRequests checks that only local, same-origin requests with the token are
// served, and that modifying methods are rejected.
func TestHandlerRejectsCrossOriginAndUnauthorizedRequests(t *testing.T) {
	s := New(idleCluster{})
	page := "/" + s.token + "/"
	for _, tt := range []struct {
		name, method, path string
		host               string
		header             map[string]string
		want               int
	}{
		{name: "address bar", path: page, want: 200},
		{name: "address bar, through an SSH tunnel", path: page, host: "localhost:8001", header: map[string]string{"Sec-Fetch-Site": "none"}, want: 200},
		{name: "the page", path: page + "inventory", header: map[string]string{"Origin": "http://127.0.0.1:1234", "Sec-Fetch-Site": "same-origin"}, want: 200},
		{name: "DNS rebinding", path: page, host: "evil.example:1234", want: 403},
		{name: "DNS rebinding with a name that starts with the IP", path: page, host: "127.0.0.1.evil.example", want: 403},
		{name: "another page", path: page + "inventory", header: map[string]string{"Origin": "https://evil.example"}, want: 403},
		{name: "a page of another port", path: page + "inventory", header: map[string]string{"Origin": "http://127.0.0.1:9999"}, want: 403},
		{name: "a page from a file", path: page + "inventory", header: map[string]string{"Origin": "null"}, want: 403},
		{name: "a picture in another page", path: page + "icon.svg", header: map[string]string{"Sec-Fetch-Site": "cross-site"}, want: 403},
		{name: "a frame of another port's page", path: page, header: map[string]string{"Sec-Fetch-Site": "same-site"}, want: 403},
		{name: "no token", path: "/", want: 403},
		{name: "API request without a token", path: "/inventory", want: 403},
		{name: "wrong token", path: "/" + strings.Repeat("A", len(s.token)) + "/inventory", want: 403},
		{name: "token without a trailing slash", path: "/" + s.token, want: 403},
		{name: "POST", method: "POST", path: page + "why", want: 405},
		{name: "DELETE", method: "DELETE", path: page + "inventory", want: 405},
		{name: "OPTIONS", method: "OPTIONS", path: page + "inventory", want: 405},
		{name: "PUT", method: "PUT", path: page + "rehearse", want: 405},
		{name: "nonexistent file", path: page + "nothing.js", want: 404},
		{name: "a file outside the page directory", path: page + "..%2fui.go", want: 404},
		{name: "error from the cluster", path: page + "mesh", want: 502},
	} {
		method, host := "GET", "127.0.0.1:1234"
		if tt.method != "" {
			method = tt.method
		}
		if tt.host != "" {
			host = tt.host
		}
		r := httptest.NewRequest(method, tt.path, nil)
		r.Host = host
		for k, v := range tt.header {
			r.Header.Set(k, v)
		}
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, r)
		if w.Code != tt.want {
			t.Errorf("%s: %d %s, want %d", tt.name, w.Code, strings.TrimSpace(w.Body.String()), tt.want)
		}
		// Rejections need the security headers too.
		for k, want := range map[string]string{
			"Content-Security-Policy": "frame-ancestors 'none'", "X-Frame-Options": "DENY", "X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer",
			"Cross-Origin-Resource-Policy": "same-origin", "Cross-Origin-Opener-Policy": "same-origin", "Cache-Control": "no-store",
		} {
			if got := w.Header().Get(k); !strings.Contains(got, want) {
				t.Errorf("%s: %s is %q, want %s", tt.name, k, got, want)
			}
		}
	}
	if strings.Contains(contentSecurityPolicy, "unsafe") || strings.Contains(contentSecurityPolicy, "http") {
		t.Errorf("the Content-Security-Policy is too permissive: %s", contentSecurityPolicy)
	}
}

func (idleCluster) DryRun(_ context.Context, manifests string) (DryRunResult, error) {
	return DryRunResult{Summary: manifests}, nil
}

// TestDryRunEndpointRequiresSameOriginAndLimitsBodySize checks POST /rehearse, which is the only endpoint that accepts
// a request body.
func TestDryRunEndpointRequiresSameOriginAndLimitsBodySize(t *testing.T) {
	s := New(idleCluster{})
	for origin, body := range map[string]string{"http://127.0.0.1:1234": "kind: NetworkPolicy", "https://evil.example": "", "http://127.0.0.1:1234/": strings.Repeat("x", maxManifestBytes+1)} {
		r := httptest.NewRequest("POST", "/"+s.token+"/rehearse", strings.NewReader(body))
		r.Host = "127.0.0.1:1234"
		r.Header.Set("Origin", strings.TrimSuffix(origin, "/"))
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, r)
		want := map[string]string{"kind: NetworkPolicy": `{"says":"kind: NetworkPolicy"`, "": "cross-origin requests"}[body]
		if want == "" {
			want = "too large"
		}
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s, want %s", origin, w.Code, w.Body, want)
		}
	}
}

func (idleCluster) History(ctx context.Context, _ string) (History, error) {
	select {
	case <-ctx.Done():
	case <-time.After(time.Minute):
	}
	return History{}, errors.New("timed out")
}

func (idleCluster) ResolveFilter(context.Context, string, string) []flows.Term {
	time.Sleep(time.Minute)
	return nil
}

func (idleCluster) Sources() Sources { return Sources{APIServerOutage: &Outage{Cause: "it hangs"}} }

func TestViewDoesNotWaitForAHangingAPIServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, start := New(idleCluster{}), time.Now()
		read := func() view {
			v, _ := s.readView(httptest.NewRequest("GET", "/view?filter=shop", nil))
			return v.(view)
		}
		if v := read(); v.Sources.APIServerOutage == nil || v.History != nil || !v.IsFilterPending || time.Since(start) > 2*firstLoadWait {
			t.Errorf("got %+v after %s, want the outage, a pending history and a pending filter at once", v, time.Since(start))
		}
		time.Sleep(time.Minute + time.Second)
		if v := read(); v.HistoryError != "timed out" || v.IsFilterPending {
			t.Errorf("got the history error %q and a pending filter: %t, want the late answers", v.HistoryError, v.IsFilterPending)
		}
		time.Sleep(time.Hour) // ends the next load
	})
}

func TestOnlyDeletedTestNamespacesAreHidden(t *testing.T) {
	const namespace = "kith-test-b2c4d"
	r := &flow.Record{Source: flow.Endpoint{Owner: &flow.Owner{Namespace: namespace, Pod: "a"}}}
	for name, c := range map[string]struct {
		key       filterKey
		inventory Inventory
		want      bool
	}{
		"deleted":         {},
		"running":         {inventory: Inventory{Namespaces: []string{namespace}}, want: true},
		"--include-tests": {inventory: Inventory{IncludeTests: true}, want: true},
		"in the filter":   {key: filterKey{text: "ns:kith-test-*"}, want: true},
	} {
		if got := scopeMatcher(c.key, &c.inventory)(r); got != c.want {
			t.Errorf("%s: got shown: %t, want %t", name, got, c.want)
		}
	}
}

func TestFilterWorksWhileItsLookupsHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(idleCluster{})
		for _, namespace := range []string{"shop", "data"} {
			s.table.Add(flow.Record{Time: time.Now(), Verdict: flow.Denied, Source: flow.Endpoint{Owner: &flow.Owner{Namespace: namespace, Pod: "a"}}})
		}
		answer, _ := s.readView(httptest.NewRequest("GET", "/view?filter=shop", nil))
		if v := answer.(view); len(v.Records) != 1 || v.Records[0].Client != "shop/a" || !v.IsFilterPending {
			t.Errorf("got the records %+v and a pending filter: %t, want that of shop/a and true", v.Records, v.IsFilterPending)
		}
		time.Sleep(time.Hour) // ends the loads
	})
}

func TestSlowLoadIsRepeatedLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c cache[string, time.Duration]
		var busy, total time.Duration
		for start := time.Now(); time.Since(start) < time.Hour; time.Sleep(time.Second) {
			busy = c.get(t.Context(), "", func(context.Context) (time.Duration, error) {
				time.Sleep(20 * time.Second)
				total += 20 * time.Second
				return total, nil
			}).value
		}
		if busy == 0 || busy > 6*time.Minute {
			t.Errorf("the loads took %s of an hour, want up to a tenth", busy)
		}
		time.Sleep(time.Minute) // ends the last load
	})
}

// historyCluster has only a history, and repairs every denial.
type historyCluster struct {
	idleCluster
	stored flow.Record
}

func (c historyCluster) History(context.Context, string) (History, error) {
	return History{Entries: traffic.NewHistory([]flow.Record{c.stored})}, nil
}

func (historyCluster) Repair(context.Context, flow.Record) (string, error) { return "a policy", nil }

func TestOnlyAnIdentifiedConnectionGetsASuggestion(t *testing.T) {
	jobs := flow.Endpoint{Owner: &flow.Owner{Namespace: "shop", Pod: "Job/migrate-*", Workload: "Job/migrate-*"}, Summary: &flow.EndpointSummary{}}
	unknown := flow.Endpoint{Summary: &flow.EndpointSummary{Name: "unknown", Unidentified: true}}
	for name, c := range map[string]struct {
		client flow.Endpoint
		isScan bool
		want   string
	}{"finished Jobs": {client: jobs, want: "a policy"}, "a scan": {client: jobs, isScan: true}, "an unknown client": {client: unknown}} {
		r := flow.Record{Time: time.Now(), Verdict: flow.Denied, Protocol: "TCP", Source: c.client, Destination: jobs, Summary: &flow.Summary{Scan: c.isScan}}
		q := traffic.Describe(&r).Question
		request := httptest.NewRequest("GET", "/why?"+url.Values{"from": {q.From}, "to": {q.To}, "verdict": {"denied"}}.Encode(), nil)
		answer, err := New(historyCluster{stored: r}).explain(request)
		if got := answer.(Trace).SuggestedPolicies; err != nil || got != c.want {
			t.Errorf("%s: got the suggestion %q (%v), want %q", name, got, err, c.want)
		}
	}
}
