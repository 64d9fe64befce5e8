package cli

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

// listNodesAs lists the nodes as the kubeconfig user, on an API server that accepts only the given bearer token.
func listNodesAs(t *testing.T, user *clientcmdapi.AuthInfo, token, requestTimeout string) error {
	t.Helper()
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+token {
			http.Error(w, "wrong token", http.StatusUnauthorized)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"apiVersion": "v1", "kind": "NodeList"}`)
	}))
	defer server.Close()
	f := newClusterFlags(Build{})
	f.loadingRules.ExplicitPath, f.overrides.Timeout = filepath.Join(t.TempDir(), "config"), requestTimeout
	err := clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters:  map[string]*clientcmdapi.Cluster{"c": {Server: server.URL, InsecureSkipTLSVerify: true}},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{"u": user},
		Contexts:  map[string]*clientcmdapi.Context{"c": {Cluster: "c", AuthInfo: "u"}}, CurrentContext: "c",
	}, f.loadingRules.ExplicitPath)
	if err != nil {
		t.Fatal(err)
	}
	client, err := f.connect()
	if err == nil {
		_, err = client.AllNodes(t.Context())
	}
	return err
}

func TestKubeconfigWithOIDCProviderIsAccepted(t *testing.T) {
	token := "e30." + base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, `{"exp": %d}`, time.Now().Add(time.Hour).Unix())) + ".c2ln"
	user := &clientcmdapi.AuthInfo{AuthProvider: &clientcmdapi.AuthProviderConfig{
		Name: "oidc", Config: map[string]string{"idp-issuer-url": "https://issuer.invalid", "client-id": "kubernetes", "id-token": token},
	}}
	if err := listNodesAs(t, user, token, "0"); err != nil {
		t.Error(err)
	}
}

func userWithCredentialPlugin(script string) *clientcmdapi.AuthInfo {
	return &clientcmdapi.AuthInfo{Exec: &clientcmdapi.ExecConfig{
		APIVersion: "client.authentication.k8s.io/v1", InteractiveMode: clientcmdapi.NeverExecInteractiveMode, Command: "sh", Args: []string{"-c", script},
	}}
}

func TestCredentialPluginRunsOnceAndWithoutRequestTimeout(t *testing.T) {
	runs := filepath.Join(t.TempDir(), "runs")
	user := userWithCredentialPlugin(`echo run >>` + runs + `; sleep 4
		echo '{"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": {"token": "secret"}}'`)
	if err := listNodesAs(t, user, "secret", "3s"); err != nil {
		t.Error(err)
	}
	if got, err := os.ReadFile(runs); string(got) != "run\n" {
		t.Errorf("the plugin's runs: got %q (%v), want one", got, err)
	}
}

func TestFailingCredentialPluginIsReportedUnlessTokenOverridesIt(t *testing.T) {
	user := userWithCredentialPlugin("exit 7")
	if err := listNodesAs(t, user, "secret", "0"); !strings.Contains(fmt.Sprint(err), "exit code 7") {
		t.Errorf("got %v, want the plugin's exit code", err)
	}
	user.Token = "secret"
	if err := listNodesAs(t, user, "secret", "0"); err != nil {
		t.Errorf("with a token: %v", err)
	}
}
