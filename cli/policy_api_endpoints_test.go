package cli

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCLIFindsAPIServerInEndpointsObject(t *testing.T) {
	const endpoints = `{"apiVersion": "v1", "kind": "Endpoints", "metadata": {"namespace": "default", "name": "kubernetes"},
  "subsets": [{"addresses": [{"ip": "198.51.100.44"}], "ports": [{"port": 6443}]}]}`
	file := filepath.Join(t.TempDir(), "endpoints.json")
	if err := os.WriteFile(file, []byte(endpoints), 0o600); err != nil {
		t.Fatal(err)
	}
	responses := exampleClusterLists(t)
	responses["/api/v1/namespaces/default/endpoints/kubernetes"] = json.RawMessage(endpoints)
	for _, source := range [][]string{
		{"--kubeconfig", fakeAPIServer(t, http.StatusNotFound, responses)},
		{"-f", "testdata/why/cluster.yaml", "-f", file},
	} {
		_, stdout, stderr := runKith(t, append([]string{"policy", "check", "--from", "shop/web-5d9f-x7", "--to", "api-server", "--port", "443"}, source...)...)
		if !strings.Contains(stdout, "198.51.100.44") {
			t.Errorf("%s: got %s%s, want the endpoint's IP", source[0], stdout, stderr)
		}
	}
}
