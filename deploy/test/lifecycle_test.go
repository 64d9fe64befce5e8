package deploytest

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"helm.sh/helm/v3/pkg/chart"
	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/engine"
	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation"
)

// parseValues parses Helm values as YAML 1.1, as `helm install -f` does.
func parseValues(t *testing.T, text string) map[string]any {
	t.Helper()
	values, err := chartutil.ReadValues([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return values
}

func renderToString(t *testing.T, c *chart.Chart, values chartutil.Values) string {
	t.Helper()
	files, err := engine.Render(c, values)
	if err != nil {
		t.Fatal(err)
	}
	return joinTemplates(files, orderedTemplates[:]...)
}

// TestChartRendersWithValuesOfEarlierReleases simulates --reuse-values, where an earlier release's values.yaml replaces
// the chart's.
func TestChartRendersWithValuesOfEarlierReleases(t *testing.T) {
	// 6f7a5da8, 0dbba369, 639240e9, 1150133e and 426e4e5e have the values of 46d732a5.
	for _, commit := range []string{"81b3b15", "75ce8d8", "c242c0ec", "e1667523", "46d732a5"} {
		c, defaults := loadChart(t, defaultNamespace, nil)
		want := slices.Sorted(maps.Keys(parseObjects(t, renderToString(t, c, defaults))))
		c.Values = parseValues(t, readFile(t, "testdata/values-"+commit+".yaml"))
		config := readFile(t, "../../internal/config/testdata/"+commit+".yaml")
		quoted := regexp.MustCompile(`(?m): ([^\["\n]+)$`).ReplaceAllString(config, `: "$1"`)
		for _, text := range []string{"", config, quoted} {
			values := map[string]any{"config": parseValues(t, text), "maxUnavailable": "1", "monitoring": map[string]any{"rules": false}}
			all, err := chartutil.ToRenderValues(c, values, chartutil.ReleaseOptions{Name: "kith", Namespace: defaultNamespace, IsUpgrade: true}, nil)
			if err != nil {
				t.Fatalf("%s: %v", commit, err)
			}
			if diff := cmp.Diff(want, slices.Sorted(maps.Keys(parseObjects(t, renderToString(t, c, all))))); diff != "" {
				t.Errorf("%s (-defaults +reused):\n%s", commit, diff)
			}
		}
	}
}

// TestUnquotedOffIsRenderedAsString covers a YAML 1.1 pitfall: Helm parses off as false, which the agent would reject.
func TestUnquotedOffIsRenderedAsString(t *testing.T) {
	text := renderManifest(t, parseValues(t, `config: {masquerade: off, wireguard: {rotation: off}, metrics: {address: off},
  connections: {newPerSecond: off, resetAfter: off}, flows: {memoryMiB: off}}`))
	for _, want := range []string{`masquerade: false`, `rotation: "off"`, `address: "off"`, `newPerSecond: "off"`, `resetAfter: "off"`, `memoryMiB: "off"`} {
		if !strings.Contains(text, " "+want+"\n") {
			t.Errorf("the configuration lacks %s", want)
		}
	}
}

func TestImagePullSecretsApplyToEveryDaemonSet(t *testing.T) {
	text := renderManifest(t, parseValues(t, "imagePullSecrets: [{name: login}]"))
	if got, want := strings.Count(text, "\n      imagePullSecrets:\n        - name: login\n"), strings.Count(text, "kind: DaemonSet"); got != want {
		t.Errorf("%d of %d DaemonSets have the Secret", got, want)
	}
}

// TestChartLabelIsValidWithRevisionSuffix checks that the label helm.sh/chart stays valid when the chart's version has
// a long "+revision" suffix, as Flux appends.
func TestChartLabelIsValidWithRevisionSuffix(t *testing.T) {
	c, all := loadChart(t, defaultNamespace, nil)
	c.Metadata.Version += "+" + strings.Repeat("a.", 40) + "1"
	files, err := engine.Render(c, all)
	if err != nil {
		t.Fatal(err)
	}
	o := unstructured.Unstructured{Object: parseValues(t, files["kith/templates/configmap.yaml"])}
	label := o.GetLabels()["helm.sh/chart"]
	if problems := validation.IsValidLabelValue(label); len(problems) > 0 || !strings.Contains(label, "_a.") {
		t.Errorf("label %q: %v", label, problems)
	}
}

func TestIdleWireGuardContainerRequestsLittleCPU(t *testing.T) {
	const kernel = "config: {wireguard: {implementation: kernel}}\n"
	for values, want := range map[string]bool{"": false, kernel: true, kernel + "resources: {wireguard: {requests: {cpu: 20m}}}": false} {
		if got := strings.Contains(renderManifest(t, parseValues(t, values)), "cpu: 1m\n"); got != want {
			t.Errorf("%q: got a request of 1m: %t, want %t", values, got, want)
		}
	}
}

func TestStandbyDaemonSetCanBeDisabled(t *testing.T) {
	for values, want := range map[string]bool{
		"": true, "userspaceWireGuard: {standby: false}": false, "config: {wireguard: {implementation: kernel}}": false,
	} {
		if _, got := parseObjects(t, renderManifest(t, parseValues(t, values)))["DaemonSet kith-system/kith-wireguard"]; got != want {
			t.Errorf("%q: rendered %t, want %t", values, got, want)
		}
	}
}

// TestStandbyUsesStartupProbeInsteadOfMinReadySeconds checks that the standby DaemonSet (kith-wireguard) delays its
// readiness with a startup probe. minReadySeconds must not be used, because the DaemonSet controller does not reliably
// resume a surge rollout after that delay.
func TestStandbyUsesStartupProbeInsteadOfMinReadySeconds(t *testing.T) {
	var standby appsv1.DaemonSet
	object := parseObjects(t, renderManifest(t, nil))["DaemonSet kith-system/kith-wireguard"].(map[string]any)
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object, &standby); err != nil {
		t.Fatal(err)
	}
	if seconds := standby.Spec.MinReadySeconds; seconds != 0 {
		t.Errorf("minReadySeconds is %d, want 0", seconds)
	}
	if probe := standby.Spec.Template.Spec.Containers[0].StartupProbe; probe == nil || probe.InitialDelaySeconds == 0 {
		t.Errorf("the old pod would stop as soon as the new container starts: startup probe %v", probe)
	}
}

func TestNamespaceOverrideReplacesReleaseNamespace(t *testing.T) {
	files := renderRelease(t, "default", map[string]any{"namespaceOverride": defaultNamespace, "createNamespace": true})
	if diff := cmp.Diff(renderManifest(t, nil), joinTemplates(files, orderedTemplates[:]...)); diff != "" {
		t.Errorf("(-release in kith-system +override):\n%s", diff)
	}
}

// TestUninstallManifestIsTheChartsObjectList checks that uninstall.yaml lists every object that helm uninstall deletes,
// starting with the DaemonSets.
func TestUninstallManifestIsTheChartsObjectList(t *testing.T) {
	const header = "# Uninstalls Kith: kith uninstall --prepare && kubectl delete -f uninstall.yaml --ignore-not-found\n" +
		"# Keeps the CRDs, all policies and traffic histories, the namespace and the gossip key. See docs/install/uninstall.md.\n" +
		"# Generated from the chart helm/kith by `make generate`. Do not edit.\n"
	var documents []string
	for _, text := range slices.Backward(strings.Split(renderManifest(t, nil), "\n---\n")) {
		o := unstructured.Unstructured{Object: parseValues(t, text)}
		if o.GetAnnotations()["helm.sh/resource-policy"] == "keep" {
			continue
		}
		document := fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata:\n  name: %s\n", o.GetAPIVersion(), o.GetKind(), o.GetName())
		if o.GetNamespace() != "" {
			document += "  namespace: " + o.GetNamespace() + "\n"
		}
		documents = append(documents, document)
	}
	// Release 0.8.0 installed these policies. An upgrade with kubectl or kith install leaves them in the cluster.
	for _, name := range []string{"kith-downgrade-nodefirewalls", "kith-downgrade-egressgateways"} {
		for _, kind := range []string{"ValidatingAdmissionPolicyBinding", "ValidatingAdmissionPolicy"} {
			documents = append(documents, fmt.Sprintf("apiVersion: admissionregistration.k8s.io/v1\nkind: %s\nmetadata:\n  name: %s\n", kind, name))
		}
	}
	checkGeneratedFile(t, "../uninstall.yaml", header+strings.Join(documents, "---\n"))
}
