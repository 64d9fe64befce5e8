package deploytest

import (
	"fmt"
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/engine"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic/fake"
)

// renderUpgrade renders the chart for a cluster that has the agents' DaemonSet with the default values.
func renderUpgrade(t *testing.T, values string) (map[string]string, error) {
	t.Helper()
	installed := &unstructured.Unstructured{Object: parseValues(t, renderRelease(t, defaultNamespace, nil)["kith/templates/daemonset.yaml"])}
	namespace := &unstructured.Unstructured{Object: parseValues(t, "{apiVersion: v1, kind: Namespace, metadata: {name: kube-system}}")}
	client := fake.NewSimpleDynamicClient(runtime.NewScheme(), installed, namespace)
	chart, all := loadChart(t, defaultNamespace, parseValues(t, values))
	return engine.RenderWithClientProvider(chart, all, fakeLookupProvider{client})
}

func TestUpgradeRefusesAnotherStateDir(t *testing.T) {
	if _, err := renderUpgrade(t, "config: {stateDir: /var/lib/kith, runDir: /run/other}"); err != nil {
		t.Error(err)
	}
	if _, err := renderUpgrade(t, "config: {stateDir: /data/kith}"); !strings.Contains(fmt.Sprint(err), "from /var/lib/kith to /data/kith") {
		t.Errorf("got %v, want an error with both directories", err)
	}
}

func TestDeleteHookPrecedesDeletionOnlyWithNodeEncryption(t *testing.T) {
	const file, encrypted = "kith/templates/delete-hook.yaml", "config: {encryptNodes: true}"
	for values, want := range map[string][2]int{"": {0, 6}, "config: {encryptNodes: 'false'}": {0, 6}, encrypted: {7, 0}} {
		files, err := renderUpgrade(t, values)
		got := [2]int{strings.Count(files[file], "helm.sh/hook: pre-delete"), strings.Count(files[file], "helm.sh/hook: post-delete")}
		if err != nil || got != want {
			t.Errorf("%q: got %d hook objects before and after the deletion, want %d: %v", values, got, want, err)
		}
	}
	if text := renderRelease(t, defaultNamespace, parseValues(t, encrypted))[file]; strings.TrimSpace(text) != "" {
		t.Errorf("helm template prints the hook, which kubectl apply would run:\n%s", text)
	}
}
