package flows

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"testing"

	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/flow"
)

// TestOnlyDeletedTestNamespacesAreHidden checks that a matching name alone does not hide a namespace's flows.
func TestOnlyDeletedTestNamespacesAreHidden(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch path.Base(r.URL.Path) {
		case "kith-test-alive":
			fmt.Fprint(w, `{}`)
		case "kith-test-going":
			fmt.Fprint(w, `{"metadata":{"deletionTimestamp":"2026-03-04T05:06:07Z"}}`)
		case "kith-test-other":
			http.Error(w, "denied", http.StatusForbidden)
		default:
			http.NotFound(w, r)
		}
	}))
	defer server.Close()
	client, err := cluster.New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	for namespace, want := range map[string]bool{"kith-test-b2c4d": true, "kith-test-going": true, "kith-test-alive": false, "kith-test-other": false, "shop": false} {
		r := flow.Record{Destination: flow.Endpoint{Owner: &flow.Owner{Namespace: namespace}}}
		if got := (View{}).newHiddenRecordMatcher(t.Context(), client)(r); got != want {
			t.Errorf("%s: hidden %t, want %t", namespace, got, want)
		}
		for _, v := range []View{{IncludeTests: true}, {Query: flow.Query{Filter: flow.Filter{Namespace: namespace}}}} {
			if v.newHiddenRecordMatcher(t.Context(), client)(r) {
				t.Errorf("%s is hidden although requested", namespace)
			}
		}
	}
}
