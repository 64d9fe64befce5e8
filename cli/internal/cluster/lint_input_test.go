package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"

	"k8s.io/client-go/rest"
)

// clientWithFailingPaths returns a client of an empty cluster that has the given API groups, and answers paths with
// status. If status is 0, the answer breaks off.
func clientWithFailingPaths(t *testing.T, status int, groups, paths []string) *Client {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		var items []string
		switch group := path.Base(path.Dir(r.URL.Path)); {
		case slices.Contains(paths, strings.TrimPrefix(r.URL.Path, "/apis/")):
			if status == 0 {
				w.Header().Set("Content-Length", "1")
				return
			}
			w.Header().Set("Retry-After", "0")
			http.Error(w, "down", status)
		case r.URL.Path == "/apis":
			for _, name := range groups {
				items = append(items, fmt.Sprintf(`{"name": %q, "versions": [{"groupVersion": "%[1]s/v1", "version": "v1"}]}`, name))
			}
			fmt.Fprintf(w, `{"groups": [%s]}`, strings.Join(items, ","))
		case slices.Contains(groups, group):
			for _, name := range lintResources()[group] {
				items = append(items, fmt.Sprintf(`{"name": %q}`, name))
			}
			fmt.Fprintf(w, `{"resources": [%s]}`, strings.Join(items, ","))
		case group == "v1":
			fmt.Fprint(w, `{"apiVersion": "v1", "kind": "List", "items": []}`)
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(server.Close)
	client, err := New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func TestDeclarationsNameAnUnavailableAPI(t *testing.T) {
	const api, storage = calicoAPIGroup, calicoStorageGroup
	for _, tt := range []struct {
		groups, failing, want string
		lacksPolicies         bool
	}{
		{api, api + "/v1", "unavailable: networkpolicies." + api + ", globalnetworkpolicies." + api, true},
		{api, api + "/v1/networkpolicies", "unavailable: networkpolicies." + api + "]", true},
		{api + " " + storage, api + "/v1", "[] <nil>", false},
		{api + " " + storage, api + "/v1/networkpolicies", "[] <nil>", false},
		{api + " " + storage, api + "/v1 " + storage + "/v1/networkpolicies", "unavailable: networkpolicies." + api, true},
		{"traefik.io", "traefik.io/v1", "unavailable: ingressroutes.traefik.io", false},
		{"apps", "apps/v1", "[] discover API apps/v1", false},
		{"apps", "apps/v1/deployments", "[] list deployments.apps", false},
	} {
		d, err := clientWithFailingPaths(t, http.StatusServiceUnavailable, strings.Fields(tt.groups), strings.Fields(tt.failing)).ReadLintInput(t.Context())
		if got := fmt.Sprint(d.UnreadInputs, err); !strings.Contains(got, tt.want) || d.HasUnreadForeignPolicies != tt.lacksPolicies {
			t.Errorf("%s: got %s and HasUnreadForeignPolicies %t, want %s and %t", tt.failing, got, d.HasUnreadForeignPolicies, tt.want, tt.lacksPolicies)
		}
	}
}

func TestDeclarationsNameAnAPIThatFailsInOtherWays(t *testing.T) {
	for failing, statuses := range map[string][]int{
		"traefik.io/v1":               {0, http.StatusUnauthorized, http.StatusNotFound, http.StatusTooManyRequests},
		"traefik.io/v1/ingressroutes": {http.StatusInternalServerError, http.StatusTooManyRequests},
	} {
		for _, status := range statuses {
			d, err := clientWithFailingPaths(t, status, []string{"traefik.io"}, []string{failing}).ReadLintInput(t.Context())
			if got, want := fmt.Sprint(d.UnreadInputs, err), "unavailable: ingressroutes.traefik.io"; !strings.Contains(got, want) {
				t.Errorf("%s: status %d: got %s, want %s", failing, status, got, want)
			}
		}
	}
}

func TestFrontendsNameAnUnavailableAPI(t *testing.T) {
	for _, failing := range []string{"traefik.io/v1", "traefik.io/v1/ingressroutes"} {
		_, unchecked, err := clientWithFailingPaths(t, http.StatusServiceUnavailable, []string{"traefik.io"}, []string{failing}).Frontends(t.Context(), nil)
		if want := "ingressroutes.traefik.io (the API is unavailable)"; err != nil || !slices.Contains(unchecked, want) {
			t.Errorf("%s: got %q and %v, want %q", failing, unchecked, err, want)
		}
	}
}
