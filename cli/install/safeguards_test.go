package install

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/overlay/claim"
)

// oneNodeInstaller returns an Installer for a server that accepts every write and stores none. The server has the
// NodeFirewall web, and the Node n1 with the given Ready condition. The agent of n1 runs the image "new", and a task on
// n1 returns description.
func oneNodeInstaller(t *testing.T, ready corev1.ConditionStatus, description nodetask.AgentDescription) Installer {
	t.Helper()
	message, err := nodetask.EncodeMessage(description)
	if err != nil {
		t.Fatal(err)
	}
	task := fmt.Sprintf(`"metadata": {"name": "task"}, "status": {"phase": "Succeeded",
		"containerStatuses": [{"name": "task", "state": {"terminated": {"message": %q}}}]}`, message)
	fields := map[string]string{
		"POST pods": task, "GET task": task,
		"GET kith": `"spec": {"selector": {"matchLabels": {"app": "kith"}}}`,
		"GET pods": `"items": [{"spec": {"nodeName": "n1", "containers": [{"name": "agent", "image": "new"}]},
			"status": {"phase": "Running", "containerStatuses": [{"name": "agent", "state": {"running": {}}}]}}]`,
		"GET nodes": fmt.Sprintf(`"items": [{"metadata": {"name": "n1", "labels": {"kubernetes.io/os": "linux"}, "annotations": {%q: "key"}},
			"status": {"conditions": [{"type": "Ready", "status": %q}]}}]`, claim.SigningKeyAnnotation, ready),
		"GET customresourcedefinitions": `"items": [{"metadata": {"name": "nodefirewalls.kith.network"},
			"spec": {"names": {"kind": "NodeFirewall"}}, "status": {"storedVersions": ["v1alpha1"]}}]`,
		"GET nodefirewalls": `"items": [{"metadata": {"name": "web"}}]`,
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := fields[r.Method+" "+path.Base(r.URL.Path)]
		if body == "" || r.FormValue("labelSelector") == nodepod.Label {
			body = `"metadata": {}`
		}
		if r.Header.Get("Accept") == "application/json" { // the dynamic client needs a kind, and the typed ones infer it
			body += `, "apiVersion": "v1", "kind": "Any"`
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, "{%s}", body)
	}))
	t.Cleanup(server.Close)
	client, err := cluster.New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	return Installer{Client: client, Out: &strings.Builder{}, StepTimeout: time.Minute, SkipPreflight: true}
}

func TestImageThatLacksAKindInUseIsRefused(t *testing.T) {
	for kind, want := range map[string]string{"EgressGateway": "NodeFirewall web", "NodeFirewall": "<nil>"} {
		i := oneNodeInstaller(t, corev1.ConditionTrue, nodetask.AgentDescription{Kinds: []string{kind}})
		if err := i.CheckKindsSupported(t.Context(), nodepod.Image{Name: "old"}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("an image with only %s: got %v, want %q", kind, err, want)
		}
	}
}

func TestLostConfigurationIsReadFromTheNodes(t *testing.T) {
	const want = "encryptNodes: true\n"
	i := oneNodeInstaller(t, corev1.ConditionTrue, nodetask.AgentDescription{Config: want})
	if got, err := i.RecordedConfig(t.Context(), nodepod.Image{Name: "new"}); err != nil || got != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}
