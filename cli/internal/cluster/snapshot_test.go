package cluster

import (
	"bytes"
	"cmp"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
)

// newRestrictedClient returns a client of a fake API server that allows reading only the namespace shop. Each list has
// two pages.
func newRestrictedClient(t *testing.T) *Client {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		const group, page = "/apis/policy.networking.k8s.io", `{"apiVersion":"v1","kind":"PodList","metadata":{"continue":%q},"items":[{"metadata":{"name":%q}}]}`
		switch path := r.URL.Path; {
		case path == group:
			fmt.Fprint(w, `{"kind":"APIGroup","apiVersion":"v1","versions":[{"groupVersion":"policy.networking.k8s.io/v2","version":"v2"},{"groupVersion":"policy.networking.k8s.io/v1","version":"v1"}]}`)
		case path == group+"/v2":
			fmt.Fprint(w, `{"kind":"APIResourceList","apiVersion":"v1","resources":[{"name":"others"}]}`)
		case path == group+"/v1":
			fmt.Fprint(w, `{"kind":"APIResourceList","apiVersion":"v1","resources":[{"name":"clusternetworkpolicies"}]}`)
		case path == "/api/v1/namespaces/shop":
			fmt.Fprint(w, `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"shop"}}`)
		case !strings.Contains(path, "/namespaces/shop/"):
			http.Error(w, "denied", http.StatusForbidden)
		case r.FormValue("limit") == "":
			http.Error(w, "unpaged list", http.StatusBadRequest)
		case r.FormValue("continue") == "":
			fmt.Fprintf(w, page, "next", "first")
		default:
			fmt.Fprintf(w, page, "", "second")
		}
	}))
	t.Cleanup(server.Close)
	client, err := New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func TestSnapshotReadsFallbackNamespacesIfClusterListIsForbidden(t *testing.T) {
	s, err := newRestrictedClient(t).Snapshot(t.Context(), "shop", "shop")
	if err != nil {
		t.Fatal(err)
	}
	if pods := string(s.Pods); strings.Count(pods, "first") != 1 || strings.Count(pods, "second") != 1 || !bytes.Contains(s.Namespaces, []byte("shop")) {
		t.Errorf("got pods %s and namespaces %s, want each pod once and the namespace shop", pods, s.Namespaces)
	}
	for _, resource := range []string{"clusternetworkpolicies", "networkpolicies", "nodes", "namespaces", "pods"} {
		if !strings.Contains(strings.Join(s.MissingPermissions, "\n"), "missing RBAC permission: list "+resource) {
			t.Errorf("%s is not among %q", resource, s.MissingPermissions)
		}
	}
}

func TestSnapshotErrorMentionsMissingPermissions(t *testing.T) {
	for fallback, want := range map[string]string{"": "list nodes at the cluster scope", "shop den": "list pods in namespace den"} {
		if _, err := newRestrictedClient(t).Snapshot(t.Context(), strings.Fields(fallback)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("fallback %q: got %v, want %q", fallback, err, want)
		}
	}
}

func TestOnlyUnreadPoliciesLeaveOtherResourcesComplete(t *testing.T) {
	for r, want := range map[Resource]bool{NetworkPolicies: false, ClusterNetworkPolicies("v1beta1"): false, Pods: true, Nodes: true} {
		var s Snapshot
		s.markUnread(r, "any wording")
		if got := s.LacksMoreThanPolicies(); got != want {
			t.Errorf("without %s: got LacksMoreThanPolicies %t, want %t", r, got, want)
		}
	}
}

func TestSnapshotAsksForProtocolBuffersAndTrimsPodsAndNodes(t *testing.T) {
	items := map[string]string{
		"/api/v1/pods":  `"kind":"PodList","items":[{"metadata":{"name":"kept"},"spec":{"containers":[{"image":"dropped"}]}}]`,
		"/api/v1/nodes": `"kind":"NodeList","items":[{"metadata":{"name":"kept"},"status":{"images":[{"names":["dropped"]}]}}]`,
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if accept := r.Header.Get("Accept"); items[r.URL.Path] != "" && !strings.HasPrefix(accept, runtime.ContentTypeProtobuf) {
			t.Errorf("%s: got Accept %q, want protocol buffers first", r.URL.Path, accept)
		}
		if !strings.HasSuffix(r.URL.Path, "s") || strings.Contains(r.URL.Path, "/default/") {
			http.NotFound(w, r)
			return
		}
		fmt.Fprintf(w, `{"apiVersion":"v1",%s}`, cmp.Or(items[r.URL.Path], `"kind":"List","items":[]`))
	}))
	defer server.Close()
	client, err := New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	s, err := client.Snapshot(t.Context())
	if text := string(s.Pods) + string(s.Nodes); err != nil || strings.Count(text, "kept") != 2 || strings.Contains(text, "dropped") {
		t.Errorf("got %s and the error %v, want a pod and a Node without images", text, err)
	}
}
