package cli

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/history"
)

// startUI runs `kith ui` until the test ends, and returns its URL.
func startUI(t *testing.T, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	out, lines := io.Pipe()
	var stderr bytes.Buffer
	code := make(chan int, 1)
	go func() {
		code <- console{name: "kith", out: lines, err: &stderr}.run(ctx, append([]string{"ui"}, args...))
		_ = lines.Close()
	}()
	t.Cleanup(func() {
		cancel()
		if got := <-code; got != exitReady {
			t.Errorf("got exit code %d: %s", got, &stderr)
		}
	})
	url, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(url)
}

func TestUIServesHistoryToUserOfOneNamespace(t *testing.T) {
	stored, err := os.ReadFile("../policy/history/testdata/format-1.json")
	if err != nil {
		t.Fatal(err)
	}
	lists := exampleClusterLists(t)
	responses := map[string]any{
		"/api/v1/namespaces/shop":                                    json.RawMessage(`{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}`),
		"/api/v1/namespaces/shop/pods":                               lists["/api/v1/pods"],
		"/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies": lists["/apis/networking.k8s.io/v1/networkpolicies"],
		"/apis/policy.networking.k8s.io":                             json.RawMessage(`{"apiVersion": "v1", "kind": "APIGroup"}`),
		history.Path("shop"):                                         json.RawMessage(stored),
	}
	kubeconfig := fakeAPIServer(t, http.StatusForbidden, responses)
	url := startUI(t, "--kubeconfig", kubeconfig, "-n", "shop")
	for path, want := range map[string][]string{
		"inventory":               {`"namespace":"shop","defaultNamespace":"shop","unchecked":[`, `"noLiveFlows":"Live flows need`},
		"history?namespace=shop":  {`"apiServer":true`, `"domain":`, `"target":"shop/Deployment/web"`, `"cause":"no agent maintained the history"`},
		"history?namespace=other": {`"unavailable":"no traffic history can be read (missing RBAC permission`},
		"history?namespace=../x":  {"is not the name of a namespace"},
		"mesh":                    {`"unavailable":"you may not read`},
		"denied?policy=shop/a":    {`"unavailable":"Unknown`},
	} {
		response, err := http.Get(url + path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(response.Body)
		_ = response.Body.Close()
		for _, part := range want {
			if err != nil || !strings.Contains(string(text), part) {
				t.Errorf("%s lacks %s: %v\n%s", path, part, err, text)
			}
		}
	}
	if code, _, stderr := runKith(t, "ui", "--kubeconfig", kubeconfig); code != exitUsage || !strings.Contains(stderr, "select your namespace with -n") {
		t.Errorf("without a readable namespace: got exit code %d, %s", code, stderr)
	}
}
