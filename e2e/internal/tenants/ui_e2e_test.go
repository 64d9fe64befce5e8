//go:build e2e

package tenants

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// uiManifest has a client and a server. Its arguments are the image, the client's node and the server's node.
const uiManifest = `
apiVersion: v1
kind: Pod
metadata: {name: db, namespace: ui, labels: {app: db}}
spec: {nodeName: %[3]s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: %[1]s, args: [netexec, --http-port=8080]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: ui, labels: {app: web}}
spec: {nodeName: %[2]s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: %[1]s, args: [pause]}]}
`

func TestUIShowsHistoryToViewerOfOneNamespace(t *testing.T) {
	createNamespace(t, "ui")
	shared.For(t).MustApply(fmt.Sprintf(uiManifest, artifacts.AgnhostImage, shared.Members[1].Name, shared.Members[0].Name))
	url := serveUI(t, namespaceUser(t, "ui", "view"))
	awaitPods(t, "ui")
	serverIP := kubectl(t, "-n", "ui", "get", "pod", "db", "-o", "jsonpath={.status.podIP}")
	type connection struct{ From, To string }
	fixture.Eventually(t, func() error {
		if _, err := shared.Kubectl(t.Context(), "-n", "ui", "exec", "web", "--",
			"sh", "-c", `nc -z -w 2 $0 8080 && nc -z -w 2 $KUBERNETES_SERVICE_HOST 443`, serverIP); err != nil {
			return err
		}
		var view struct {
			History     struct{ Since string }
			Connections []connection
		}
		text := requestUI(t, http.MethodGet, url+"view?namespace=ui", "")
		fixture.Must(t, json.Unmarshal([]byte(text), &view))
		if view.History.Since == "" || !slices.Contains(view.Connections, connection{"ui|Pod/web", "ui|Pod/db"}) ||
			!slices.Contains(view.Connections, connection{"ui|Pod/web", "control plane|API server"}) {
			return fmt.Errorf("want a period, and connections from web to db and to the API server, got %s", text)
		}
		return nil
	})
	for path, want := range map[string][]string{
		"inventory": {`"namespace":"ui","name":"web"`, `"namespaces":["ui"]`, `"unchecked":[`, `"noLiveFlows":`},
		"mesh":      {`"unavailable":`, "missing RBAC permission"},
		"why?from=ui/Pod/web&to=ui/Pod/db:8080/TCP": {"Not checked"},
		"suggest?workload=ui/Pod/db&end=ingress":    {"history"},
	} {
		fixture.CheckContains(t, requestUI(t, http.MethodGet, url+path, ""), want...)
	}
	fixture.Eventually(t, func() error {
		if text := requestUI(t, http.MethodGet, url+"view?namespace=kube-system", ""); !strings.Contains(text, "missing RBAC permission") {
			return fmt.Errorf("want the reason why another namespace has no history, got %s", text)
		}
		return nil
	})
	const defaultDeny = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: deny}\nspec: {podSelector: {}, policyTypes: [Ingress, Egress]}"
	fixture.CheckContains(t, requestUI(t, http.MethodPost, url+"rehearse", defaultDeny), `"title":"Would be denied"`, "8080/TCP", "traffic history")
}

// serveUI runs `kith ui` as u until the test ends, and returns its URL.
func serveUI(t *testing.T, u user) string {
	t.Helper()
	cmd := u.cli(t).KithCommand("ui")
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	fixture.Must(t, err)
	fixture.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test's context kills the command
	url, err := bufio.NewReader(out).ReadString('\n')
	fixture.Must(t, err)
	return strings.TrimSpace(url)
}

// requestUI returns the body of a response, and fails the test unless its status is 200.
func requestUI(t *testing.T, method, url, body string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	fixture.Must(t, err)
	response, err := http.DefaultClient.Do(request)
	fixture.Must(t, err)
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	fixture.Must(t, err)
	if response.StatusCode != http.StatusOK {
		t.Fatalf("%s %s: got %s: %s", method, url, response.Status, text)
	}
	return string(text)
}
