package deploytest

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
	"helm.sh/helm/v3/pkg/chart/loader"
	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/lint"
	"helm.sh/helm/v3/pkg/lint/support"
	common4 "helm.sh/helm/v4/pkg/chart/common"
	util4 "helm.sh/helm/v4/pkg/chart/common/util"
	lint4 "helm.sh/helm/v4/pkg/chart/v2/lint"
	support4 "helm.sh/helm/v4/pkg/chart/v2/lint/support"
	loader4 "helm.sh/helm/v4/pkg/chart/v2/loader"
	engine4 "helm.sh/helm/v4/pkg/engine"
)

// k3sValues returns chart values with the CNI directories of k3s, and non-default state and run directories.
func k3sValues() map[string]any {
	return map[string]any{"config": map[string]any{
		"cni":      map[string]any{"binDir": "/var/lib/rancher/k3s/data/cni", "confDir": "/var/lib/rancher/k3s/agent/etc/cni/net.d"},
		"stateDir": "/srv/kith", "runDir": "/run/kith-k3s",
	}}
}

func concatFiles(files map[string]string) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(files)) {
		b.WriteString(files[name])
	}
	return b.String()
}

// TestConfiguredDirectoriesAreMounted checks that the DaemonSet mounts the host directories from the configuration, and
// that the default paths appear nowhere in the output.
func TestConfiguredDirectoriesAreMounted(t *testing.T) {
	text := concatFiles(renderRelease(t, defaultNamespace, k3sValues()))
	for _, path := range []string{"/opt/cni/bin", "/etc/cni/net.d", "/var/lib/kith", "/run/kith/"} {
		without := strings.NewReplacer("/var/lib/rancher/k3s/agent/etc/cni/net.d", "", "/var/lib/kith-install", "").Replace(text)
		if i := strings.Index(without, path); i >= 0 {
			t.Errorf("%s is still there: …%s…", path, without[max(i-80, 0):min(i+80, len(without))])
		}
	}
	spec := daemonSetPodSpec(t, text)
	paths := map[string]string{}
	for _, v := range spec["volumes"].([]any) {
		volume := v.(map[string]any)
		if host, ok := volume["hostPath"].(map[string]any); ok {
			paths[volume["name"].(string)] = host["path"].(string)
		}
	}
	want := map[string]string{
		"cni-bin": "/var/lib/rancher/k3s/data/cni", "cni-conf": "/var/lib/rancher/k3s/agent/etc/cni/net.d", "state": "/srv/kith",
		"run": "/run/kith-k3s", "wireguard": "/run/kith-k3s/wireguard", "netns": "/run/netns", "sysctl": "/proc/sys/net", "tun": "/dev/net",
		"etc": "/etc", "install-record": "/var/lib/kith-install", "cni-cache": "/var/lib/cni",
	}
	if diff := cmp.Diff(want, paths); diff != "" {
		t.Errorf("mounted from the node (-want +got):\n%s", diff)
	}
	// Each directory must be mounted at the path that the configuration specifies.
	for _, c := range slices.Concat(spec["initContainers"].([]any), spec["containers"].([]any)) {
		for _, m := range c.(map[string]any)["volumeMounts"].([]any) {
			mount := m.(map[string]any)
			name := mount["name"].(string)
			if slices.Contains([]string{"cni-bin", "cni-conf", "state", "run"}, name) && mount["mountPath"] != want[name] {
				t.Errorf("container %s has %s at %s", c.(map[string]any)["name"], name, mount["mountPath"])
			}
		}
	}
}

func daemonSetPodSpec(t *testing.T, text string) map[string]any {
	t.Helper()
	at := strings.Index(text, "apiVersion: apps/v1\nkind: DaemonSet\n")
	document, _, _ := strings.Cut(text[at:], "\n---\n")
	// concatFiles adds no document separators, so cut at the next object's apiVersion.
	document, _, _ = strings.Cut(document, "\napiVersion: ")
	var object struct {
		Spec struct {
			Template struct{ Spec map[string]any }
		}
	}
	if err := yaml.Unmarshal([]byte(document), &object); err != nil {
		t.Fatal(err)
	}
	return object.Spec.Template.Spec
}

// TestChartInstallsIntoAnyNamespace checks that all objects, RBAC subjects and admission policies use the release
// namespace, and that the chart does not create that namespace itself.
func TestChartInstallsIntoAnyNamespace(t *testing.T) {
	files := renderRelease(t, "network", nil)
	text := concatFiles(files)
	if i := strings.Index(text, defaultNamespace); i >= 0 {
		t.Errorf("the chart in another namespace still has %s: …%s…", defaultNamespace, text[max(i-80, 0):min(i+80, len(text))])
	}
	for _, want := range []string{"system:serviceaccount:network:kith", "object.metadata.namespace == 'network'", "    namespace: network\n", "-n network rollout status"} {
		if !strings.Contains(text, want) {
			t.Errorf("the chart in another namespace lacks %s", want)
		}
	}
	if strings.Contains(text, "kind: Namespace\n") {
		t.Error("the chart creates its namespace, which conflicts with helm install --create-namespace")
	}
	delete(files, "kith/templates/NOTES.txt")
	for _, m := range regexp.MustCompile(`(?m)^  namespace: (.*)$`).FindAllStringSubmatch(concatFiles(files), -1) {
		if !slices.Contains([]string{"network", "kube-system", "default"}, m[1]) {
			t.Errorf("an object is in namespace %s", m[1])
		}
	}
}

func TestConfigChecksumChangesOnlyWithConfig(t *testing.T) {
	sum := func(values map[string]any) string {
		return regexp.MustCompile(`checksum/config: [0-9a-f]{64}\n`).FindString(renderRelease(t, defaultNamespace, values)["kith/templates/daemonset.yaml"])
	}
	debug := map[string]any{"config": map[string]any{"logLevel": "debug"}}
	if sum(nil) == "" || sum(nil) == sum(debug) || sum(debug) != sum(map[string]any{"config": debug["config"], "maxUnavailable": 1}) {
		t.Errorf("got checksum %q by default and %q with debug logs, want it to depend only on the configuration", sum(nil), sum(debug))
	}
}

// TestEveryObjectHasRecommendedLabels checks for the app.kubernetes.io labels. It exempts the CRD, which comes from
// upstream and may be shared with other software.
func TestEveryObjectHasRecommendedLabels(t *testing.T) {
	files := renderRelease(t, defaultNamespace, map[string]any{"createNamespace": true, "mirrorPodNamespaces": []any{"kube-system"}})
	for _, name := range slices.DeleteFunc(slices.Clone(orderedTemplates[:]), func(name string) bool { return name == "definition.yaml" }) {
		for id, o := range parseObjects(t, files["kith/templates/"+name]) {
			labels, _ := o.(map[string]any)["metadata"].(map[string]any)["labels"].(map[string]any)
			for _, label := range []string{"app.kubernetes.io/name", "app.kubernetes.io/instance", "app.kubernetes.io/version",
				"app.kubernetes.io/component", "app.kubernetes.io/part-of", "app.kubernetes.io/managed-by", "helm.sh/chart"} {
				if labels[label] == nil {
					t.Errorf("%s has no label %s", id, label)
				}
			}
		}
	}
}

// TestPodUsesSuperPrivilegedSELinuxType checks that all containers inherit the type spc_t, which allows access to the
// host.
func TestPodUsesSuperPrivilegedSELinuxType(t *testing.T) {
	spec := parseObjects(t, readFile(t, manifestPath))["DaemonSet kith-system/kith"].(map[string]any)["spec"].(map[string]any)["template"].(map[string]any)["spec"].(map[string]any)
	options, _ := spec["securityContext"].(map[string]any)["seLinuxOptions"].(map[string]any)
	if options["type"] != "spc_t" {
		t.Errorf("the pod's SELinux options are %v", options)
	}
	for _, c := range slices.Concat(spec["initContainers"].([]any), spec["containers"].([]any)) {
		container := c.(map[string]any)
		if container["securityContext"].(map[string]any)["seLinuxOptions"] != nil {
			t.Errorf("container %s has SELinux options of its own", container["name"])
		}
	}
}

func TestPrivilegedOptionAppliesOnlyToWireGuardContainer(t *testing.T) {
	text := concatFiles(renderRelease(t, defaultNamespace, map[string]any{"userspaceWireGuard": map[string]any{"privileged": true}}))
	for _, c := range daemonSetPodSpec(t, text)["containers"].([]any) {
		container := c.(map[string]any)
		privileged := container["securityContext"].(map[string]any)["privileged"] == true
		if privileged != (container["name"] == "wireguard") {
			t.Errorf("container %s: privileged is %t", container["name"], privileged)
		}
	}
}

func TestChartPassesHelm3AndHelm4Lint(t *testing.T) {
	for _, m := range lint.All("../helm/kith", nil, "network", true).Messages {
		if m.Severity > support.InfoSev {
			t.Errorf("helm 3: %v", m)
		}
	}
	for _, m := range lint4.RunAll("../helm/kith", nil, "network").Messages {
		if m.Severity > support4.InfoSev {
			t.Errorf("helm 4: %v", m)
		}
	}
}

// TestHelm3AndHelm4RenderTheSameFiles compares the output of both Helm versions, and also checks that Helm 4 rejects
// unknown values.
func TestHelm3AndHelm4RenderTheSameFiles(t *testing.T) {
	chart, err := loader4.Load("../helm/kith")
	if err != nil {
		t.Fatal(err)
	}
	options := common4.ReleaseOptions{Name: "kith", Namespace: "network", Revision: 1, IsInstall: true}
	oldest := common4.DefaultCapabilities.Copy()
	oldest.KubeVersion = common4.KubeVersion{Version: oldestKubernetes}
	for _, values := range []map[string]any{nil, k3sValues(), {"mirrorPodNamespaces": []any{"kube-system"}}} {
		all, err := util4.ToRenderValues(chart, values, options, oldest)
		if err != nil {
			t.Fatal(err)
		}
		got, err := engine4.Render(chart, all)
		if err != nil {
			t.Fatal(err)
		}
		want := renderRelease(t, "network", values)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%v (-helm3 +helm4):\n%s", values, diff)
		}
	}
	if _, err := util4.ToRenderValues(chart, map[string]any{"imge": 1}, options, common4.DefaultCapabilities); err == nil {
		t.Error("helm 4 accepts an unknown value")
	}
}

// TestSchemaAcceptsExactlyTheKnownValues checks the schema against the chart's values and the agent's configuration
// keys.
func TestSchemaAcceptsExactlyTheKnownValues(t *testing.T) {
	chart, err := loader.Load("../helm/kith")
	if err != nil {
		t.Fatal(err)
	}
	accepts := func(values map[string]any) error {
		_, err := chartutil.ToRenderValues(chart, values, chartutil.ReleaseOptions{}, nil)
		return err
	}
	shipped, err := os.ReadFile("../helm/kith/files/kith.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var config map[string]any
	active := regexp.MustCompile(`(?m)^( *)#([a-zA-Z])`).ReplaceAllString(string(shipped), "$1$2")
	if err := yaml.Unmarshal([]byte(active), &config); err != nil {
		t.Fatal(err)
	}
	if err := accepts(map[string]any{"config": config}); err != nil {
		t.Errorf("every key of the configuration with its default: %v", err)
	}
	expectUnknownKeysRejected(t, nil, chart.Values, accepts)
	expectUnknownKeysRejected(t, []string{"config"}, config, accepts)
}

// expectUnknownKeysRejected checks that an extra key is rejected in table and in each nested map. Resource requests and
// limits are exempt, because Kubernetes defines their keys.
func expectUnknownKeysRejected(t *testing.T, parents []string, table map[string]any, accepts func(map[string]any) error) {
	t.Helper()
	if n := len(parents); n > 0 && (parents[n-1] == "requests" || parents[n-1] == "limits") {
		return
	}
	values := map[string]any{"typo": 1}
	for _, name := range slices.Backward(parents) {
		values = map[string]any{name: values}
	}
	if accepts(values) == nil {
		t.Errorf("%s: no error", strings.Join(append(slices.Clone(parents), "typo"), "."))
	}
	for name, value := range table {
		if below, ok := value.(map[string]any); ok {
			expectUnknownKeysRejected(t, append(slices.Clone(parents), name), below, accepts)
		}
	}
}

// TestInstallDocsUseValidValues checks that the chart accepts the values on each distribution's page, and mounts the
// directories that they name.
func TestInstallDocsUseValidValues(t *testing.T) {
	pages, err := filepath.Glob("../../docs/install/*.md")
	if err != nil || len(pages) < 8 {
		t.Fatalf("%d pages: %v", len(pages), err)
	}
	blocks := 0
	for _, page := range pages {
		for _, block := range regexp.MustCompile(`(?m)^ *config:\n(?: +[^\x60 \n].*\n)+`).FindAllString(readFile(t, page), -1) {
			blocks++
			var values map[string]any
			if err := yaml.Unmarshal([]byte(block), &values); err != nil {
				t.Fatalf("%s: %v", page, err)
			}
			text := concatFiles(renderRelease(t, defaultNamespace, values))
			dirs, _ := values["config"].(map[string]any)["cni"].(map[string]any)
			without := text
			for key, dir := range dirs {
				if want := fmt.Sprintf("hostPath: {path: %q,", dir); !strings.Contains(text, want) {
					t.Errorf("%s: %s is not mounted: no %s", page, key, want)
				}
				without = strings.ReplaceAll(without, dir.(string), "")
			}
			if left := strings.Contains(without, "/opt/cni/bin") || strings.Contains(without, "/etc/cni/net.d"); dirs != nil && left {
				t.Errorf("%s: a default CNI directory is still used", page)
			}
		}
	}
	if blocks < 5 {
		t.Errorf("found %d blocks of values in the pages, want at least 5", blocks)
	}
}
