package ui

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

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
func (idleCluster) Denied(context.Context, string) (Denials, error) { return Denials{}, nil }
func (idleCluster) Follow(ctx context.Context, _ func(flow.Record), _ func(string)) error {
	<-ctx.Done()
	return nil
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

// TestSlowBrowserIsNotifiedOfDroppedRecords checks that the log's memory is bounded, and that a browser that falls
// behind is told how many records it missed.
func TestSlowBrowserIsNotifiedOfDroppedRecords(t *testing.T) {
	s := New(idleCluster{})
	for range 3 * maxLogEntries {
		s.log.addRecord(flow.Record{Node: "n", Source: flow.Endpoint{Owner: &flow.Owner{Labels: map[string]string{"app": "web"}}}})
	}
	if len(s.log.entries) != maxLogEntries || s.log.entries[0].Source.Labels != nil {
		t.Errorf("got %d retained records, want %d without labels", len(s.log.entries), maxLogEntries)
	}
	if first := readEvents(t, s, "", 1); len(first) != maxBatchEntries || first[0].Lost != 0 {
		t.Errorf("a new browser gets %d records, %d missing", len(first), first[0].Lost)
	}
	back := readEvents(t, s, fmt.Sprint(maxLogEntries), 1)
	if back[0].Lost != maxLogEntries || back[0].LossCause == "" || len(back) != maxBatchEntries+1 {
		t.Errorf("reconnected browser: got %+v, want a record of the lost entries", back[0].Record)
	}
	s.log.addMessage("n does not answer")
	if all := readEvents(t, s, fmt.Sprint(3*maxLogEntries), 1); len(all) != 1 || all[0].Message != "n does not answer" {
		t.Errorf("got newest entries %+v, want only the message", all)
	}
}

// readEvents connects to the event stream with the header Last-Event-ID set to lastEventID, reads eventCount
// server-sent events, and returns their entries.
func readEvents(t *testing.T, s *Server, lastEventID string, eventCount int) (all []logEntry) {
	t.Helper()
	server := httptest.NewServer(s.Handler())
	defer server.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, server.URL+"/"+s.token+"/events", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Last-Event-ID", lastEventID)
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	lines := bufio.NewScanner(response.Body)
	lines.Buffer(nil, 1<<20)
	for eventCount > 0 && lines.Scan() {
		if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok {
			eventCount--
			var some []logEntry
			if err := json.Unmarshal([]byte(data), &some); err != nil {
				t.Fatal(err)
			}
			all = append(all, some...)
		}
	}
	cancel()
	return all
}

// TestServeReturnsOnCancelWithOpenStream checks that Serve returns when its context is canceled, even while a browser
// streams events.
func TestServeReturnsOnCancelWithOpenStream(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, ended := New(idleCluster{}), make(chan error)
	ctx, cancel := context.WithCancel(t.Context())
	go func() { ended <- s.Serve(ctx, l) }()
	response, err := http.Get(s.URL(l.Addr()) + "events")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	cancel()
	select {
	case err := <-ended:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(30 * time.Second):
		t.Error("Serve did not return after its context was canceled")
	}
}
