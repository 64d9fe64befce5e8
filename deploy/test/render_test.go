package deploytest

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
	"helm.sh/helm/v3/pkg/chart"
	"helm.sh/helm/v3/pkg/chart/loader"
	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/engine"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"
)

var updateGenerated = flag.Bool("update", false, "write the manifests and reference pages from the chart")

const (
	manifestPath   = "../kith.yaml"
	manifestHeader = "# Everything Kith needs in a cluster: kubectl apply -f kith.yaml\n" +
		"# To uninstall, use uninstall.yaml, which keeps your policies and the namespace.\n" +
		"# Generated from the chart helm/kith by `make generate`. Do not edit.\n"
	// defaultNamespace is the namespace into which the manifest installs Kith.
	defaultNamespace = "kith-system"
	// oldestKubernetes is the oldest supported Kubernetes version. The manifest is rendered for it, so that the
	// manifest installs on all supported versions.
	oldestKubernetes = "v1.30.0"
)

// orderedTemplates lists the chart's templates in the order in which they are applied.
var orderedTemplates = [...]string{"definition.yaml", "history-crd.yaml", "egress-crd.yaml", "firewall-crd.yaml", "object-guards.yaml", "namespace.yaml", "rbac.yaml", "flowschema.yaml", "admission.yaml", "mirrorpods.yaml", "configmap.yaml", "standby.yaml", "daemonset.yaml", "monitoring.yaml",
	"delete-hook.yaml"}

// renderRelease renders the chart as the release "kith" in namespace, and returns the output by file name.
func renderRelease(t *testing.T, namespace string, values map[string]any) map[string]string {
	t.Helper()
	chart, all := loadChart(t, namespace, values)
	files, err := engine.Render(chart, all)
	if err != nil {
		t.Fatal(err)
	}
	if len(chart.CRDObjects()) > 0 {
		t.Error("the chart has a crds directory, which Helm never upgrades")
	}
	return files
}

// renderManifest renders the chart into one file in the same way as deploy/kith.yaml: in the default namespace, and
// including the Namespace object.
func renderManifest(t *testing.T, values map[string]any) string {
	t.Helper()
	values = maps.Clone(values)
	if values == nil {
		values = map[string]any{}
	}
	values["createNamespace"] = true
	files := renderRelease(t, defaultNamespace, values)
	// The extra file is NOTES.txt.
	if len(files) != len(orderedTemplates)+1 {
		t.Errorf("the chart has %d templates, this test knows %d", len(files)-1, len(orderedTemplates))
	}
	return joinTemplates(files, orderedTemplates[:]...)
}

// joinTemplates concatenates the named rendered templates, and removes the labels that mark objects as managed by Helm.
func joinTemplates(files map[string]string, names ...string) string {
	var parts []string
	for _, name := range names {
		if text := strings.TrimSpace(files[path.Join("kith/templates", name)]); text != "" {
			parts = append(parts, strings.TrimPrefix(text, "---\n")+"\n")
		}
	}
	return regexp.MustCompile(`(?m)^ +(helm\.sh/chart|app\.kubernetes\.io/managed-by): .*\n`).ReplaceAllString(strings.Join(parts, "---\n"), "")
}

// loadChart returns the chart, and the values to render it with.
func loadChart(t *testing.T, namespace string, values map[string]any) (*chart.Chart, chartutil.Values) {
	t.Helper()
	loaded, err := loader.Load("../helm/kith")
	if err != nil {
		t.Fatal(err)
	}
	options := chartutil.ReleaseOptions{Name: "kith", Namespace: namespace, Revision: 1, IsInstall: true}
	all, err := chartutil.ToRenderValues(loaded, values, options, capabilitiesForVersion(oldestKubernetes))
	if err != nil {
		t.Fatal(err)
	}
	return loaded, all
}

func capabilitiesForVersion(version string) *chartutil.Capabilities {
	c := chartutil.DefaultCapabilities.Copy()
	c.KubeVersion = chartutil.KubeVersion{Version: version}
	return c
}

// checkGeneratedFile checks that a generated file is current. With -update, it first writes the file.
func checkGeneratedFile(t *testing.T, name, want string) {
	t.Helper()
	if *updateGenerated {
		if err := os.WriteFile(name, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff(want, readFile(t, name)); diff != "" {
		t.Errorf("%s is out of date, run make generate (-want +file):\n%s", name, diff)
	}
}

// kustomizeBuild returns the output of the kustomization in dir.
func kustomizeBuild(t *testing.T, dir string) string {
	t.Helper()
	built, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(filesys.MakeFsOnDisk(), dir)
	if err != nil {
		t.Fatal(err)
	}
	text, err := built.AsYaml()
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// parseObjects returns the objects in a YAML stream, keyed by "Kind namespace/name".
func parseObjects(t *testing.T, text string) map[string]any {
	t.Helper()
	all := map[string]any{}
	dec := yaml.NewDecoder(strings.NewReader(text))
	for {
		var o struct {
			Kind     string
			Metadata struct{ Namespace, Name string }
		}
		var node yaml.Node
		if err := dec.Decode(&node); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		var whole map[string]any
		if err := errors.Join(node.Decode(&o), node.Decode(&whole)); err != nil {
			t.Fatal(err)
		}
		if whole == nil {
			continue
		}
		id := fmt.Sprintf("%s %s/%s", o.Kind, o.Metadata.Namespace, o.Metadata.Name)
		if _, twice := all[id]; twice {
			t.Errorf("duplicate object %s", id)
		}
		all[id] = whole
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestInstallManifestIsTheChartOutput checks that kubectl apply -f, kustomize and Helm install the same objects.
func TestInstallManifestIsTheChartOutput(t *testing.T) {
	checkGeneratedFile(t, manifestPath, manifestHeader+renderManifest(t, nil))
	got := readFile(t, manifestPath)
	if diff := cmp.Diff(parseObjects(t, got), parseObjects(t, kustomizeBuild(t, ".."))); diff != "" {
		t.Errorf("kustomize (-file +kustomize):\n%s", diff)
	}
}

func TestExamplesRenderSameObjectsWithKustomizeAndHelm(t *testing.T) {
	for _, dir := range []string{"../../examples/install", "../../examples/monitoring"} {
		t.Run(path.Base(dir), func(t *testing.T) { compareHelmAndKustomizeExample(t, dir) })
	}
}

func compareHelmAndKustomizeExample(t *testing.T, dir string) {
	t.Helper()
	values := map[string]any{}
	if err := yaml.Unmarshal([]byte(readFile(t, dir+"/values.yaml")), &values); err != nil {
		t.Fatal(err)
	}
	chart, overlay := parseObjects(t, renderManifest(t, values)), parseObjects(t, kustomizeBuild(t, dir))
	for _, all := range []map[string]any{chart, overlay} {
		// Compare the parsed configuration, because the two texts have different comments.
		data := all["ConfigMap kith-system/kith"].(map[string]any)["data"].(map[string]any)
		var config map[string]any
		if err := yaml.Unmarshal([]byte(data["kith.yaml"].(string)), &config); err != nil {
			t.Fatal(err)
		}
		data["kith.yaml"] = config
		// kustomize does not update the configuration checksum. Its users restart the pods themselves.
		for _, name := range []string{"kith", "kith-wireguard"} {
			template := all["DaemonSet kith-system/"+name].(map[string]any)["spec"].(map[string]any)["template"].(map[string]any)
			delete(template["metadata"].(map[string]any)["annotations"].(map[string]any), "checksum/config")
		}
	}
	if diff := cmp.Diff(chart, overlay); diff != "" {
		t.Errorf("example (-helm +kustomize):\n%s", diff)
	}
	if diff := cmp.Diff(parseObjects(t, renderManifest(t, nil)), chart); diff == "" {
		t.Error("the example changes nothing")
	}
}

func TestMirrorPodPolicyIsRenderedOnlyIfNamespacesAreSet(t *testing.T) {
	const name = "kith-mirror-pods"
	if strings.Contains(renderManifest(t, nil), name) {
		t.Errorf("%s is rendered although mirrorPodNamespaces is empty", name)
	}
	chart := parseObjects(t, renderManifest(t, map[string]any{"mirrorPodNamespaces": []any{"kube-system", "edge"}}))
	if chart["ValidatingAdmissionPolicyBinding /"+name] == nil {
		t.Error("the policy has no binding")
	}
	text := fmt.Sprint(chart["ValidatingAdmissionPolicy /"+name])
	if want := `request.namespace in ["kube-system","edge"]`; !strings.Contains(text, want) {
		t.Errorf("the policy lacks %s: %s", want, text)
	}
}

func TestKubeletProbesUseConfiguredHealthPort(t *testing.T) {
	text := renderManifest(t, map[string]any{"config": map[string]any{"health": map[string]any{"port": 7000}}})
	for _, want := range []string{
		"httpGet: {host: 127.0.0.1, port: 7000, path: /readyz}", "httpGet: {host: 127.0.0.1, port: 7000, path: /livez}", "health:\n      port: 7000",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the chart with another port for probes lacks %q", want)
		}
	}
}

func TestChartRejectsUnknownAndInvalidValues(t *testing.T) {
	chart, err := loader.Load("../helm/kith")
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"imge: {}", "image: {repo: x}", "image: {pullPolicy: sometimes}", "image: {digest: latest}",
		"image: {digest: sha256:0f}", "config: 3", "config: {gossip: {port: http}}", "config: {flows: {memoryMiB: true}}",
		"imagePullSecrets: [{nme: a}]", "resources: {agnt: {}}", "mirrorPodNamespaces: ['a\"] || true']", "mirrorPodNamespaces: kube-system"} {
		values := map[string]any{}
		if err := yaml.Unmarshal([]byte(text), &values); err != nil {
			t.Fatal(err)
		}
		if _, err := chartutil.ToRenderValues(chart, values, chartutil.ReleaseOptions{}, nil); err == nil {
			t.Errorf("%s: no error", text)
		}
	}
}

// TestContainersHaveMemoryLimitInEnvironment checks that each long-running container has a memory limit and can read
// it. Otherwise the Go heap would grow until the process is OOM-killed.
func TestContainersHaveMemoryLimitInEnvironment(t *testing.T) {
	spec := parseObjects(t, readFile(t, manifestPath))["DaemonSet kith-system/kith"].(map[string]any)["spec"].(map[string]any)
	containers := spec["template"].(map[string]any)["spec"].(map[string]any)["containers"].([]any)
	for _, c := range containers {
		container := c.(map[string]any)
		limits, _ := container["resources"].(map[string]any)["limits"].(map[string]any)
		if limits["memory"] == nil {
			t.Errorf("container %s has no memory limit", container["name"])
		}
		env := fmt.Sprint(container["env"])
		// The divisor 0 means 1. The API server stores 0 for an omitted divisor, so an upgrade does not change the field.
		if want := fmt.Sprintf("map[containerName:%s divisor:0 resource:limits.memory]", container["name"]); !strings.Contains(env, want) {
			t.Errorf("container %s has no memory limit in its environment: %s", container["name"], env)
		}
	}
	if len(containers) != 2 {
		t.Errorf("got %d containers, want 2", len(containers))
	}
}

func TestImageDigestOverridesTagInEveryContainer(t *testing.T) {
	digest := "sha256:" + strings.Repeat("0f", 32)
	text := renderManifest(t, map[string]any{"image": map[string]any{"repository": "registry.example.com/kith", "tag": "v9", "digest": digest}})
	images := regexp.MustCompile(`(?m)^ +image: (.*)$`).FindAllStringSubmatch(text, -1)
	for _, image := range images {
		if want := "registry.example.com/kith@" + digest; image[1] != want {
			t.Errorf("a container's image is %s, want %s", image[1], want)
		}
	}
	if len(images) == 0 {
		t.Error("there are no containers")
	}
}

func TestDockerfileBaseImagesArePinnedByDigest(t *testing.T) {
	bases := regexp.MustCompile(`(?mi)^\s*FROM\s+(?:--\S+\s+)*(\S+)`).FindAllStringSubmatch(readFile(t, "../Dockerfile"), -1)
	for _, base := range bases {
		if pinned := regexp.MustCompile(`@sha256:[0-9a-f]{64}$`); base[1] != "scratch" && !pinned.MatchString(base[1]) {
			t.Errorf("deploy/Dockerfile is FROM %s: add the image's digest", base[1])
		}
	}
	if len(bases) == 0 {
		t.Error("deploy/Dockerfile has no FROM line")
	}
}

// TestChartVersionMatchesAppVersion checks that the chart's version is the appVersion without its "v", as `helm repo`
// requires.
func TestChartVersionMatchesAppVersion(t *testing.T) {
	chart, err := loader.Load("../helm/kith")
	if err != nil {
		t.Fatal(err)
	}
	if want := strings.TrimPrefix(chart.Metadata.AppVersion, "v"); chart.Metadata.Version != want {
		t.Errorf("version %s, want %s", chart.Metadata.Version, want)
	}
}

// withoutCRDs removes the CRDs, which request no privileges, from a YAML stream.
func withoutCRDs(text string) string {
	return strings.Join(slices.DeleteFunc(strings.Split(text, "\n---\n"), func(document string) bool {
		return strings.Contains(document, "\nkind: CustomResourceDefinition\n")
	}), "\n---\n")
}

// TestManifestRequestsOnlyExpectedPrivileges compares the RBAC write permissions and the container privileges with
// fixed lists, so that any addition is deliberate.
func TestManifestRequestsOnlyExpectedPrivileges(t *testing.T) {
	// The wildcards of the FlowSchema and of the admission policies' scopes match requests, and grant nothing.
	text := strings.NewReplacer(`namespaces: ["*"]`, "", `scope: "*"`, "").Replace(withoutCRDs(readFile(t, manifestPath)))
	for _, word := range []string{"privileged: true", "hostPID", "hostIPC", "'*'", `"*"`, "escalate", "impersonate", "SYS_MODULE"} {
		if strings.Contains(text, word) {
			t.Errorf("the manifest has %s", word)
		}
	}
	containers := regexp.MustCompile(`(?m)^ +image: `).FindAllString(text, -1)
	for _, line := range []string{"drop: [ALL]", "readOnlyRootFilesystem: true", "allowPrivilegeEscalation: false"} {
		if n := strings.Count(text, line); n != len(containers) {
			t.Errorf("%d of %d containers have %s", n, len(containers), line)
		}
	}
	var added []string
	for _, m := range regexp.MustCompile(`add: \[(.*)\]`).FindAllStringSubmatch(text, -1) {
		added = append(added, m[1])
	}
	if want := []string{"NET_ADMIN", "DAC_OVERRIDE", "DAC_OVERRIDE, NET_ADMIN, NET_BROADCAST, NET_RAW, SYS_ADMIN", "NET_ADMIN"}; !slices.Equal(added, want) {
		t.Errorf("capabilities %q, want %q", added, want)
	}
	var written []string
	for _, m := range regexp.MustCompile(`(?m)^ +resources: \[(.*)\]\n(?: +(?:#|resourceNames).*\n)* +verbs: \[(.*)\]`).FindAllStringSubmatch(text, -1) {
		if strings.Contains(m[2], "create") || strings.Contains(m[2], "patch") || strings.Contains(m[2], "update") || strings.Contains(m[2], "delete") {
			written = append(written, m[1]+": "+m[2])
		}
	}
	if want := []string{"clusternetworkpolicies/status: patch", "nodes: get, list, watch, patch", "nodes/status: patch", "events: create", "traffichistories: get, create, update", "egressgateways/status, nodefirewalls/status: patch", "secrets: create", "leases: list, watch, create, update"}; !slices.Equal(written, want) {
		t.Errorf("got write permissions %q, want %q", written, want)
	}
	if bytes.Contains([]byte(text), []byte("\t")) {
		t.Error("the manifest has tabs")
	}
}
