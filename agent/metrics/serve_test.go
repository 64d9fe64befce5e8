package metrics

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestLocalHandlerServesProfilesOnlyIfEnabled(t *testing.T) {
	fallback := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
	for _, profiles := range []bool{false, true} {
		o := testOptions(sampleReport)
		o.Pprof = profiles
		h := New(o).localHandler(fallback)
		want := map[string]int{"/metrics": http.StatusOK, "/readyz": http.StatusTeapot, "/debug/pprof/goroutine": http.StatusTeapot}
		if profiles {
			want["/debug/pprof/goroutine"] = http.StatusOK
		}
		for path, code := range want {
			w := httptest.NewRecorder()
			if h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil)); w.Code != code {
				t.Errorf("%s, profiles %t: %d, want %d", path, profiles, w.Code, code)
			}
		}
	}
}

// TestRemoteServerExposesOnlyMetrics checks that the remote address serves neither probes nor profiles, and is closed
// on shutdown.
func TestRemoteServerExposesOnlyMetrics(t *testing.T) {
	o := testOptions(sampleReport)
	o.Pprof = true
	m := New(o)
	if err := m.Serve(t.Context(), netip.AddrPort{}); err != nil {
		t.Errorf("without an address: %v", err)
	}
	at := kithtest.ReservePort(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- m.Serve(ctx, at) }()
	if code, body := getWithRetry(t, at, "/metrics"); code != http.StatusOK || !strings.Contains(body, "kith_ready 1\n") {
		t.Errorf("metrics: %d %s", code, body)
	}
	for _, path := range []string{"/debug/pprof/", "/readyz", "/"} {
		if code, _ := getWithRetry(t, at, path); code != http.StatusNotFound {
			t.Errorf("%s: %d, want 404", path, code)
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

// TestRemoteServerLimitsConcurrentConnections checks that idle connections cannot exhaust the agent's memory.
func TestRemoteServerLimitsConcurrentConnections(t *testing.T) {
	m, at := New(testOptions(sampleReport)), kithtest.ReservePort(t)
	go func() { _ = m.Serve(t.Context(), at) }()
	getWithRetry(t, at, "/metrics")
	http.DefaultClient.CloseIdleConnections()
	var all []net.Conn
	for range 2 * maxConnections {
		c, err := net.Dial("tcp", at.String())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
		all = append(all, c)
	}
	answered := 0
	for _, c := range all {
		// Each connection stays open after its response, so it continues to count toward maxConnections.
		_, _ = io.WriteString(c, "GET /nothing HTTP/1.1\r\nHost: a\r\n\r\n")
		_ = c.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		if n, _ := c.Read(make([]byte, 1)); n > 0 {
			answered++
		}
	}
	if answered == 0 || answered > maxConnections {
		t.Errorf("%d of %d connections were answered, want at most %d", answered, len(all), maxConnections)
	}
}

// getWithRetry repeats a GET request until the server responds.
func getWithRetry(t *testing.T, at netip.AddrPort, path string) (code int, body string) {
	t.Helper()
	kithtest.Eventually(t, "the server responds at "+at.String(), func() bool {
		resp, err := http.Get(fmt.Sprintf("http://%s%s", at, path))
		if err != nil {
			return false
		}
		defer func() { _ = resp.Body.Close() }()
		text, err := io.ReadAll(resp.Body)
		code, body = resp.StatusCode, string(text)
		return err == nil
	})
	return code, body
}
