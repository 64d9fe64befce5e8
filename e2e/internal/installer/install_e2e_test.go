//go:build e2e

package installer

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const userPolicies = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: mine, namespace: default}
spec: {podSelector: {}}
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: mine}
spec:
  tier: Admin
  priority: 10
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: app}}}}
  egress: [{action: Accept, to: [{domainNames: [example.com]}]}]
`

// TestUninstallCleanupRestoresNodes installs Kith on a clean cluster as the guide describes, and checks that `kith
// uninstall --cleanup` restores the nodes to their original state, even though a pod still runs.
func TestUninstallCleanupRestoresNodes(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "install", Nodes: 2})
	l.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	l.RunOnNode(1, "iptables -P FORWARD DROP") // this makes the agent add iptables rules, which the cleanup must remove
	before := l.Snapshot()
	l.Step("dry run matches the chart", checkDryRunMatchesChart)

	followInstallGuide(l)
	l.MustApply(userPolicies + fixture.HostPortPod(l.NodeName(1)))
	l.KubectlWithTimeout("wait", "pod/app", "--for=condition=Ready")
	l.MustApply(fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: mine},
  spec: {subject: {namespaces: {}}, destinations: [198.51.100.0/24], nodes: [%s], addresses: [%s]}}`, l.NodeName(0), l.Members[0].Addresses[0]))
	l.KubectlWithTimeout("wait", "clusternetworkpolicy/mine", "egressgateway/mine", "--for=condition=Enforced")
	fixture.Eventually(t, func() error {
		state := strings.Join(l.Snapshot(), "\n")
		for _, want := range []string{"link kith0", "link kith-", "route unreachable", "extern_learn", "table inet kith", "-A CNI-DN-", "-A FORWARD", "kith.network/claim", "NetworkUnavailable", "7953"} {
			if !strings.Contains(state, want) {
				return fmt.Errorf("there is no %q to clean up:\n%s", want, state)
			}
		}
		return nil
	})

	fixture.CheckContains(t, l.RunKith(1, "uninstall", "--cleanup"), "ENFORCEMENT ENDS", "not confirmed")
	l.MustKubectl("-n", "kith-system", "get", "daemonset/kith")
	l.RunKith(0, "uninstall", "--cleanup", "--yes")
	l.CheckSnapshotUnchanged("install and uninstall --cleanup", before)
	if got := l.MustKubectl("get", "networkpolicy/mine", "clusternetworkpolicy/mine", "egressgateway/mine", "-o", "jsonpath={.items[*].status.conditions[*].type}"); got != "" {
		t.Errorf("the policies still have the conditions %s", got)
	}
}

// followInstallGuide runs the steps of the installation guide that need a cluster. The fixture has already built the
// CLI and loaded the image. Package release runs the whole guide, on three nodes.
func followInstallGuide(c *fixture.Cluster) {
	path := strings.Join([]string{filepath.Dir(c.CLI.Path), filepath.Dir(c.Set.Bin("kubectl")), os.Getenv("PATH")}, ":")
	term := fixture.NewTerminal(c.T, []string{"PATH=" + path, "KUBECONFIG=" + c.Kubeconfig(), "image=" + c.Image})
	page := fixture.ReadPage(c.T, "docs/install/README.md").Replace("3 nodes", "2 nodes", "install-n3  yes    kith0 ...\n", "")
	term.RunPage(page.Section("Install with the CLI"))
	term.RunPage(page.Section("Verify the installation"))
}

// allTemplateKeysConfig is an agent configuration that sets every key that the chart's templates read. The WireGuard
// implementation is a parameter, because the value "kernel" removes a DaemonSet from the output.
const allTemplateKeysConfig = `
cni: {binDir: /usr/lib/cni, confDir: /etc/other/net.d}
stateDir: /data/kith
runDir: /var/run/kith
health: {port: 7960}
metrics: {address: "0.0.0.0:7961"}
wireguard: {implementation: %s, rotation: off}
`

// checkDryRunMatchesChart checks that `kith install --dry-run` prints the same objects as the Helm chart.
func checkDryRunMatchesChart(c *fixture.Cluster) {
	fixture.SkipUnlessFull(c.T, "needs Helm")
	for _, config := range []string{"{}", fmt.Sprintf(allTemplateKeysConfig, "auto"), fmt.Sprintf(allTemplateKeysConfig, "kernel")} {
		values := "createNamespace: true\nimage: {repository: example.com/kith, tag: v9}\nimagePullSecrets: [{name: login}]\nconfig:\n  " + strings.ReplaceAll(config, "\n", "\n  ")
		chart := fixture.RunCommand(c.T, "", nil, fixture.ToolPath(c.T, "helm"), "template", "kith", fixture.RepoPath(c.T, "deploy/helm/kith"), "-n", "kith-system", "--kube-version=1.30.0", "-f", fixture.WriteTempFile(c.T, values))
		// Read only standard output, because the list of changes goes to standard error.
		cli := fixture.RunCommand(c.T, "", nil, c.KithCommand("install", "--dry-run", "--image=example.com/kith:v9", "--image-pull-secret=login", "--config", fixture.WriteTempFile(c.T, config)).Args...)
		ignored := cmpopts.IgnoreMapEntries(func(key string, _ any) bool {
			return key == "helm.sh/chart" || key == "app.kubernetes.io/managed-by" || key == "checksum/config"
		})
		if diff := cmp.Diff(decodeManifest(c.T, chart), decodeManifest(c.T, cli), ignored); diff != "" {
			c.T.Errorf("with the configuration %s, kith install differs from the chart (-chart +cli):\n%s", config, diff)
		}
	}
}

// decodeManifest decodes a manifest into objects keyed by kind, namespace and name, and normalizes formatting
// differences.
func decodeManifest(t *testing.T, manifest string) map[string]map[string]any {
	t.Helper()
	all := map[string]map[string]any{}
	for _, text := range regexp.MustCompile(`(?m)^---\n`).Split(manifest, -1) {
		var head corev1.ConfigMap
		var object map[string]any
		fixture.Must(t, yaml.Unmarshal([]byte(text), &head))
		if head.Kind == "DaemonSet" {
			var set appsv1.DaemonSet
			fixture.Must(t, yaml.UnmarshalStrict([]byte(text), &set))
			normal, err := json.Marshal(set)
			fixture.Must(t, err)
			text = string(normal)
		}
		fixture.Must(t, yaml.Unmarshal([]byte(text), &object))
		if head.Kind == "ConfigMap" {
			var config any
			fixture.Must(t, yaml.Unmarshal([]byte(head.Data["kith.yaml"]), &config))
			object["data"] = config
		}
		if head.Kind != "" {
			all[filepath.Join(head.Kind, head.Namespace, head.Name)] = object
		}
	}
	if len(all) < 20 {
		t.Fatalf("only %d objects in:\n%s", len(all), manifest)
	}
	return all
}

// TestInstallUpgradesManifestButRefusesHelmRelease runs `kith install` over an installation made from the release's
// manifest, and then changes the configuration. The CLI must refuse to change an installation that Helm manages.
func TestInstallUpgradesManifestButRefusesHelmRelease(t *testing.T) {
	fixture.SkipUnlessFull(t, "needs Helm, and builds the release")
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "install", Nodes: 2, Stack: cluster.Dual})
	l.InstallCNIPlugins("loopback") // a plugin installed by the distribution must survive the cleanup
	before := l.Snapshot()
	builder, dir, release := l.Builder, t.TempDir(), artifacts.LatestRelease()
	old, err := builder.ReleaseImage(t.Context(), release)
	fixture.Must(t, err)
	fixture.Must(t, builder.ExportCommit(t.Context(), release.Commit, dir, "deploy"))
	fixture.Must(t, l.Install(t.Context(), old, filepath.Join(dir, "deploy", "kith.yaml")))

	fixture.CheckContains(t, l.RunKith(0, "install", "--image", l.Image), "0 errors, 0 warnings", "applied with kubectl")
	fixture.CheckContains(t, l.MustKubectl("get", "crd", "-o", "jsonpath={.items[*].metadata.annotations}"), "Prune=false")
	fixture.CheckContains(t, l.RunKith(0, "version"), l.Image[strings.LastIndex(l.Image, ":")+1:])
	l.RunKith(0, "install", "--config", fixture.WriteTempFile(t, "health: {port: 7960}\nrunDir: /run/kith"))
	l.RunOnNode(1, "curl -fs http://127.0.0.1:7960/readyz")
	agents := func() string { return l.MustKubectl("-n", "kith-system", "get", "pods", "-o", "name") }
	running := agents()
	if l.RunKith(0, "install"); agents() != running {
		t.Errorf("a repeated install replaced the pods\n%s", running)
	}
	l.RunKith(0, "test")
	l.RunKith(0, "uninstall", "--yes")
	if left := l.MustKubectl("get", "validatingadmissionpolicies,validatingadmissionpolicybindings", "-o", "name"); strings.Contains(left, "/kith") {
		t.Errorf("the uninstallation left\n%s", left)
	}
	l.RunOnNode(1, "nft list table inet kith")
	fixture.CheckContains(t, l.RunKith(1, "install", "--image", "localhost/INVALID", "--timeout=1m"), "NodeUnchecked", "InvalidImageName", "nothing was changed")

	helm := []string{fixture.ToolPath(t, "helm"), "--kubeconfig", l.Kubeconfig(), "-n", "kith-system"}
	fixture.RunCommand(t, fixture.RepoPath(t), nil, append(helm, "install", "network", "deploy/helm/kith", "-f", "build/values.yaml", "--wait")...)
	for _, command := range []string{"install", "migrate --yes", "uninstall --yes"} {
		fixture.CheckContains(t, l.RunKith(1, strings.Fields(command)...), "Helm release network in namespace kith-system")
	}
	l.MustApply("{apiVersion: kith.network/v1alpha1, kind: NodeFirewall, metadata: {name: open}, spec: {nodeSelector: {}, ingress: [{from: [0.0.0.0/0, '::/0']}]}}")
	l.KubectlWithTimeout("wait", "--for=condition=Enforced", "nodefirewall/open")
	fixture.RunCommand(t, "", nil, append(helm, "uninstall", "network")...)
	l.MustKubectl("wait", "--timeout=0", "--for=condition=Enforced=Unknown", "nodefirewall/open")
	l.RunKith(0, "uninstall", "--cleanup", "--yes", "--image", l.Image)
	l.CheckSnapshotUnchanged("uninstall --cleanup after Helm", before)
}
