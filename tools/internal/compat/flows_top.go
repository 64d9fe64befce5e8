package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
)

func topInvocations() []invocation {
	const top = "flows top -n shop --verdict allowed -o json "
	return []invocation{
		{args: top + "--port 53", asNamespaceUser: true},
		{args: top + "--port 9999", asNamespaceUser: true},
	}
}

// serveNamespaceAPI starts an API server whose user may read only the traffic history of the namespace shop, and writes
// that user's kubeconfig.
func serveNamespaceAPI(inputs, kubeconfig string) (stop func(), err error) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/apis/kith.network/v1alpha1/namespaces/shop/traffichistories/kith" {
			http.Error(w, "forbidden", http.StatusForbidden)
			return
		}
		http.ServeFile(w, r, filepath.Join(inputs, "history.json"))
	}))
	text := "apiVersion: v1\nkind: Config\nclusters: [{name: c, cluster: {server: " + server.URL + "}}]\n" +
		"contexts: [{name: c, context: {cluster: c}}]\ncurrent-context: c\n"
	if err := os.WriteFile(kubeconfig, []byte(text), 0o600); err != nil {
		server.Close()
		return nil, err
	}
	return server.Close, nil
}
