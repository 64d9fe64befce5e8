package deploytest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"helm.sh/helm/v3/pkg/chart"
	"helm.sh/helm/v3/pkg/engine"
)

func exportValues(export any) map[string]any {
	return map[string]any{"config": map[string]any{"flows": map[string]any{"export": export}}}
}

// TestFlowExportPatchIsTheChartOutput checks that the manifest, patched with flow-export.yaml, has the same pod as the
// chart with flows.export.
func TestFlowExportPatchIsTheChartOutput(t *testing.T) {
	c, all := loadChart(t, defaultNamespace, nil)
	c.Templates = append(c.Templates, &chart.File{Name: "templates/manual.yaml", Data: []byte(readFile(t, "testdata/flow-export.tpl"))})
	files, err := engine.Render(c, all)
	if err != nil {
		t.Fatal(err)
	}
	patch := joinTemplates(files, "manual.yaml")
	checkGeneratedFile(t, "../flow-export.yaml", patch)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"kith.yaml": renderManifest(t, nil), "patch.yaml": patch, "kustomization.yaml": "resources: [kith.yaml]\npatches: [{path: patch.yaml}]\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if diff := gocmp.Diff(agentPodSpec(t, renderManifest(t, exportValues("denied"))), agentPodSpec(t, kustomizeBuild(t, dir))); diff != "" {
		t.Errorf("the agent's pod (-chart +patched manifest):\n%s", diff)
	}
}

// agentPodSpec returns the pod spec of the DaemonSet kith, with its volumes and the agent's mounts sorted.
func agentPodSpec(t *testing.T, manifest string) map[string]any {
	t.Helper()
	spec := parseObjects(t, manifest)["DaemonSet kith-system/kith"].(map[string]any)
	for _, key := range []string{"spec", "template", "spec"} {
		spec = spec[key].(map[string]any)
	}
	agent := spec["containers"].([]any)[0].(map[string]any)
	for _, list := range []any{spec["volumes"], agent["volumeMounts"]} {
		slices.SortFunc(list.([]any), func(a, b any) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	}
	return spec
}

// TestFlowExportContainerExistsOnlyIfConfigured includes an unquoted off, which Helm reads as false.
func TestFlowExportContainerExistsOnlyIfConfigured(t *testing.T) {
	for export, want := range map[any]bool{"off": false, false: false, "denied": true, "all": true} {
		manifest := renderManifest(t, exportValues(export))
		if got := strings.Contains(manifest, "export-flows"); got != want || strings.Contains(manifest, "export: false") {
			t.Errorf("flows.export is %v: got container %t, want %t and a valid configuration", export, got, want)
		}
	}
}
