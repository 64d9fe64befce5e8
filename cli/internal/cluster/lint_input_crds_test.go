package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"k8s.io/client-go/rest"
)

func TestListOfCRDsKeepsOnlyConversionWebhooksWithoutSchemas(t *testing.T) {
	const crd = `{"metadata": {"name": %q, "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "large"}},
		"spec": {"conversion": {"strategy": %q}, "versions": [{"name": "v1", "schema": "large"}, {"name": "v2", "schema": "large"}]}}`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		next, item := "second", fmt.Sprintf(crd, "plain", "None")
		if r.FormValue("continue") == next {
			next, item = "", fmt.Sprintf(crd, "converted", "Webhook")
		}
		fmt.Fprintf(w, `{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinitionList", "metadata": {"continue": %q}, "items": [%s]}`, next, item)
	}))
	defer server.Close()
	client, err := New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	list, err := client.listWithoutSchemas(t.Context(), NewResource("apiextensions.k8s.io", crdResource))
	for text, want := range map[string]bool{"converted": true, "v2": true, "plain": false, "large": false} {
		if got := strings.Contains(string(list), text); got != want || err != nil {
			t.Errorf("got %s and %v, want %q in it: %t", list, err, text, want)
		}
	}
}

func TestDeclarationsNameTheCRDsThatCannotBeListed(t *testing.T) {
	const group = "apiextensions.k8s.io"
	for status, want := range map[int]string{0: "unavailable: " + crdResource, http.StatusForbidden: "you may not list: " + crdResource} {
		d, err := clientWithFailingPaths(t, status, []string{group}, []string{group + "/v1/" + crdResource}).ReadLintInput(t.Context())
		if got := strings.Join(d.UnreadInputs, "\n"); err != nil || !strings.Contains(got, want) {
			t.Errorf("status %d: got %q and %v, want %q", status, got, err, want)
		}
	}
}
