package main

import (
	"io"
	"net"
	"net/http"
	"slices"
	"testing"
	"time"
)

// TestUnsupportedServeVariableYieldsNoPorts checks that a single unsupported SERVE_* variable makes parseServedPorts
// return nil, so that Kubernetes' full agnhost binary serves all ports.
func TestUnsupportedServeVariableYieldsNoPorts(t *testing.T) {
	got := parseServedPorts([]string{"HOME=/", "SERVE_TCP_PORT_80=foo", "SERVE_UDP_PORT_81=a=b"})
	if want := []servedPort{{"TCP", 80, "foo"}, {"UDP", 81, "a=b"}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for _, other := range []string{"SERVE_TLS_PORT_443=foo", "SERVE_PORT_80=foo", "SERVE_TCP_PORT_http=foo"} {
		if got := parseServedPorts([]string{"SERVE_TCP_PORT_80=foo", other}); got != nil {
			t.Errorf("with %s: got %v, want none", other, got)
		}
	}
}

func TestTCPPortRepliesToHTTPRequest(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			servedPort{response: "foo"}.respond(conn)
		}
	}()
	response, err := (&http.Client{Timeout: time.Minute}).Get("http://" + listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, err := io.ReadAll(response.Body); err != nil || string(body) != "foo" {
		t.Errorf("got body %q, error %v, want foo", body, err)
	}
}
