package cli

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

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

// awaitUIResponse waits until a response has all the texts. The server loads the parts of a view in the background.
func awaitUIResponse(t *testing.T, url string, texts []string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		response, err := http.Get(url)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(response.Body)
		_ = response.Body.Close()
		missing := slices.IndexFunc(texts, func(text string) bool { return !strings.Contains(string(body), text) })
		if missing < 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s lacks %s: %v\n%s", url, texts[missing], err, body)
		}
	}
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
		"inventory":            {`"namespace":"shop","defaultNamespace":"shop","unchecked":[`, `"noLiveFlows":"Live flows need`},
		"view?namespace=shop":  {`"to":"control plane|API server"`, `"to":"external servers|`, `"from":"shop/Deployment/web"`, `"cause":"no agent maintained the history"`},
		"view?namespace=other": {`"unavailable":"no traffic history can be read (missing RBAC permission`},
		"view?namespace=../x":  {"is not the name of a namespace"},
		"mesh":                 {`"unavailable":"you may not read`},
	} {
		awaitUIResponse(t, url+path, want)
	}
	if code, _, stderr := runKith(t, "ui", "--kubeconfig", kubeconfig); code != exitUsage || !strings.Contains(stderr, "select your namespace with -n") {
		t.Errorf("without a readable namespace: got exit code %d, %s", code, stderr)
	}
}
