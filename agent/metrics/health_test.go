package metrics

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestOnlyReadinessProbeFailsWhileNotReady(t *testing.T) {
	tests := []struct {
		path            string
		notReadyReasons []string
		wantCode        int
		wantBody        string
	}{
		{"/readyz", nil, 200, "ready\n"},
		{"/readyz", []string{"mesh is not up", "policy is not in the kernel"}, 503, "mesh is not up\npolicy is not in the kernel\n"},
		{"/livez", nil, 200, "alive\n"},
		{"/livez", []string{"mesh is not up"}, 200, "alive\n"},
		{"/v1/status", nil, 404, "404 page not found\n"},
	}
	for _, tt := range tests {
		w := httptest.NewRecorder()
		probeHandler(func() []string { return tt.notReadyReasons }).ServeHTTP(w, httptest.NewRequest(http.MethodGet, tt.path, nil))
		if w.Code != tt.wantCode || w.Body.String() != tt.wantBody {
			t.Errorf("%s with reasons %q: got %d %q, want %d %q", tt.path, tt.notReadyReasons, w.Code, w.Body, tt.wantCode, tt.wantBody)
		}
	}
}

func TestReadinessProbeWaitsForAStartingAgent(t *testing.T) {
	for startup, want := range map[time.Duration]int{3 * time.Second: http.StatusOK, time.Minute: http.StatusServiceUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			reasons := []string{"mesh is not up"}
			m := &Metrics{options: Options{AwaitStartup: func(ctx context.Context) {
				select {
				case <-ctx.Done():
				case <-time.After(startup):
					reasons = nil
				}
			}}}
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/readyz", nil)
			r.Header.Set("User-Agent", "kube-probe/1.34")
			m.holdDuringStartup(probeHandler(func() []string { return reasons })).ServeHTTP(w, r)
			if w.Code != want {
				t.Errorf("startup of %s: got %d, want %d", startup, w.Code, want)
			}
		})
	}
}

// TestLivenessProbeFailsWhenAgentIsDeadlocked uses a readiness check that never returns.
func TestLivenessProbeFailsWhenAgentIsDeadlocked(t *testing.T) {
	stuck := make(chan struct{})
	s := httptest.NewServer(probeHandler(func() []string { <-stuck; return nil }))
	defer s.Close()
	defer close(stuck)
	client := http.Client{Timeout: 100 * time.Millisecond}
	if resp, err := client.Get(s.URL + "/livez"); err == nil {
		_ = resp.Body.Close()
		t.Errorf("got %s from a deadlocked agent, want a timeout", resp.Status)
	}
}

// TestHealthServerRetriesUntilPortIsFree checks that a port in use does not stop the agent, and that the port is
// released on shutdown.
func TestHealthServerRetriesUntilPortIsFree(t *testing.T) {
	at := kithtest.ReservePort(t)
	taken, err := net.Listen("tcp", at.String())
	if err != nil {
		t.Fatal(err)
	}
	m := New(testOptions(sampleReport))
	waits := func() []string { return []string{"mesh is not up"} }
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- m.ServeLocal(ctx, at.Port(), waits) }()
	if err := taken.Close(); err != nil {
		t.Fatal(err)
	}
	url := fmt.Sprintf("http://%s/readyz", at)
	for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		resp, err := http.Get(url)
		if err == nil {
			body, _ := io.ReadAll(resp.Body)
			_ = resp.Body.Close()
			if resp.StatusCode != http.StatusServiceUnavailable || len(body) == 0 {
				t.Errorf("got %s %q from an unready agent, want 503 with the reasons", resp.Status, body)
			}
			break
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if _, err := net.Dial("tcp", at.String()); err == nil {
		t.Error("the port is still open after shutdown")
	}
}
