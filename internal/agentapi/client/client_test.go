package client

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
)

// TestClientDecodesResponsesAndReportsErrors checks that each call reaches its handler, and that a failed call's error
// describes what was received instead of a valid response.
func TestClientDecodesResponsesAndReportsErrors(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+agentapi.StatusPath, func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(agentapi.Report{Node: "n1"})
	})
	mux.HandleFunc("POST "+agentapi.RotatePath, func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(agentapi.Rotation{Generation: 7})
	})
	mux.HandleFunc("GET "+agentapi.NodeTracePath, func(w http.ResponseWriter, r *http.Request) {
		f, err := agentapi.ParseFlow(r.URL.Query())
		_ = json.NewEncoder(w).Encode(agentapi.NodeTrace{Accepted: err == nil && f.Port == 80})
	})
	socket := serveOnSocket(t, mux)
	if r, err := Status(t.Context(), socket); err != nil || r.Node != "n1" {
		t.Errorf("status: %+v, %v", r, err)
	}
	if r, err := Rotate(t.Context(), socket); err != nil || r.Generation != 7 {
		t.Errorf("rotate: %+v, %v", r, err)
	}
	flow := agentapi.Flow{Source: netip.IPv6Loopback(), Destination: netip.IPv6Loopback(), Port: 80}
	if p, err := NodeTrace(t.Context(), socket, flow); err != nil || !p.Accepted {
		t.Errorf("passage: %+v, %v", p, err)
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for _, tt := range []struct {
		ctx          context.Context
		socket, want string
	}{
		{t.Context(), "/nowhere", "request to the agent on this node failed: "},
		{canceled, socket, "context canceled"},
		{t.Context(), serveOnSocket(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "oh\nno", http.StatusTeapot) })), "418 I'm a teapot: oh"},
		{t.Context(), serveOnSocket(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("<html>")) })), "decode the agent's response to GET /v1/status: "},
	} {
		if _, err := Status(tt.ctx, tt.socket); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("got error %v, want %q", err, tt.want)
		}
	}
}

func TestClientRetriesABusyAgent(t *testing.T) {
	var requests atomic.Int64
	socket := serveOnSocket(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1)%2 == 1 {
			w.WriteHeader(http.StatusTooManyRequests)
		}
		_, _ = w.Write([]byte("{}"))
	}))
	if _, err := NodeTrace(t.Context(), socket, agentapi.Flow{}); err != nil {
		t.Errorf("passage: %v", err)
	}
	if _, err := Probe(t.Context(), socket, agentapi.Flow{}); err != nil {
		t.Errorf("probe: %v", err)
	}
	if _, err := Lookup(t.Context(), socket, agentapi.Lookup{}); err != nil {
		t.Errorf("lookup: %v", err)
	}
	if got := requests.Load(); got != 6 {
		t.Errorf("got %d requests, want 6", got)
	}
}

// serveOnSocket serves h on a new Unix socket and returns its path. It avoids t.TempDir because socket paths must be
// short.
func serveOnSocket(t *testing.T, h http.Handler) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "kith")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	return socket
}
