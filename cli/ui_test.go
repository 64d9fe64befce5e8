package cli

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// TestUIServesCommandResultsUntilInterrupted checks that `kith ui` prints its URL, serves the same results as the other
// commands, and exits on Ctrl-C.
func TestUIServesCommandResultsUntilInterrupted(t *testing.T) {
	responses := exampleListsWithNamespacedPods(t)
	responses["/apis/apps/v1/namespaces/kith-system/daemonsets/kith"] = map[string]any{"spec": map[string]any{"selector": map[string]any{"matchLabels": map[string]any{"app": "kith"}}}}
	responses["/api/v1/namespaces/kith-system/pods"] = corev1.PodList{}
	// Add an invalid policy. The UI's dry run must warn about it, as `kith policy dry-run` does.
	policies := responses["/apis/networking.k8s.io/v1/networkpolicies"].(map[string]any)
	policies["items"] = append(policies["items"].([]any), json.RawMessage(
		`{"metadata": {"namespace": "den", "name": "rejected"}, "spec": {"ingress": [{"ports": [{"port": 9, "endPort": 1}]}]}}`))
	kubeconfig := fakeAPIServer(t, http.StatusNotFound, responses)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, lines := io.Pipe()
	var stderrBuf bytes.Buffer
	code := make(chan int, 1)
	go func() {
		code <- console{name: "kith", out: lines, err: &stderrBuf}.run(ctx, []string{"ui", "--kubeconfig", kubeconfig})
		_ = lines.Close()
	}()
	url, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatalf("%v: %s", err, &stderrBuf)
	}
	for path, want := range map[string][]string{
		"":          {"<title>Kith</title>"},
		"inventory": {`"cluster":"c"`, `"name":"web-5d9f-x7","node":"node-1","address":"10.244.1.5","ready":true`, `"name":"shop/api-from-web"`, `"subjects":["shop/api-0"]`},
		"mesh":      {"node-1 is not responding: there is no pod of DaemonSet kith-system/kith on this node"},
		"why?from=den/thief&to=shop/api-0:8080/TCP": {`"verdict":"stops"`, "does not get through", "the closest match is rule 0 of shop/api-from-web:", "name: api-from-den-thief-8080", "app: thief"},
		"why?from=shop/nobody&to=shop/api-0":        {"pod shop/nobody: not found"},
		"view":                                      {`"connections":[]`, `"silentNodes":[{"node":"node-1"`, `{"node":"node-2"`, "there is no pod of DaemonSet"},
	} {
		awaitUIResponse(t, strings.TrimSpace(url)+path, want)
	}
	for body, want := range map[string]string{
		"apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {namespace: shop, name: api-from-web}\nspec: {podSelector: {}}": `"title":"All changes, including those without recorded traffic","lines":[{"verdict":"stops","says":"shop/api-0 from shop/web`,
		"apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: A}":                                                      "policies:",
		"apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: a}\nspec: {podSelector: {}}":                             `"notes":["den/rejected is not enforced`,
	} {
		response, err := http.Post(strings.TrimSpace(url)+"rehearse", "text/plain", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(response.Body)
		_ = response.Body.Close()
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s\nlacks %s: %v\n%s", body, want, err, text)
		}
	}
	cancel()
	if got := <-code; got != exitReady {
		t.Errorf("code %d: %s", got, &stderrBuf)
	}
	if code, _, stderr := runKith(t, "ui", "--kubeconfig", fakeAPIServer(t, http.StatusNotFound, nil)); code != exitUsage || !strings.Contains(stderr, "DaemonSet kith-system/kith not found") {
		t.Errorf("without Kith: code %d, %s", code, stderr)
	}
}
