package cli

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
)

func TestTimedOutRequestNamesTheFlag(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	defer server.Close()
	var out strings.Builder
	args := []string{"status", "--kubeconfig", os.DevNull, "--server", server.URL, "--request-timeout", "10ms"}
	code := console{name: "kith", out: &out, err: &out}.run(t.Context(), args)
	if want := "raise --request-timeout"; code != exitUsage || !strings.Contains(out.String(), want) {
		t.Errorf("got exit code %d and %q, want %d and %q", code, out.String(), exitUsage, want)
	}
}
