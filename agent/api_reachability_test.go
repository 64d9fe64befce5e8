package agent

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

func TestFailingAPIConnectionsAreReportedUntilAResponseArrives(t *testing.T) {
	up, down := httptest.NewServer(http.NotFoundHandler()), httptest.NewServer(nil)
	defer up.Close()
	down.Close()
	var api apiReachability
	client := http.Client{Transport: api.observe(&http.Transport{DisableKeepAlives: true})}
	get := func(url string) {
		if response, err := client.Get(url); err == nil {
			_ = response.Body.Close()
		}
	}
	if get(down.URL); len(api.problems()) != 0 {
		t.Errorf("after one failure: got %v, want no problem", api.problems())
	}
	api.failingSince = api.failingSince.Add(-problems.Of(agentapi.CodeAPIServerUnreachable).Grace - time.Second)
	if get(down.URL); len(api.problems()) != 1 {
		t.Fatalf("after lasting failures: got %v since %s, want one problem", api.problems(), api.failingSince)
	}
	if p := api.problems()[0]; !strings.Contains(p.Detail, "connection refused") {
		t.Errorf("got the detail %q, want it to have the error", p.Detail)
	}
	if get(up.URL); len(api.problems()) != 0 {
		t.Errorf("after a response: got %v, want no problem", api.problems())
	}
}
