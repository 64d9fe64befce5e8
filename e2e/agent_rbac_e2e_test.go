//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"text/template"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestAgentTokenHasLeastPrivilege checks the limits of an agent's service account token. The token may annotate only
// the agent's own Node and mark that Node's network as available, and may create no Secret except the gossip key. The
// package e2e/admission tests further changes to Nodes.
//
//kith:ci
func TestAgentTokenHasLeastPrivilege(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	own, pod, other := pickAgent(ctx, t)
	config := agentKubeconfig(ctx, t, "--bound-object-kind", "Pod", "--bound-object-name", pod)
	unbound := agentKubeconfig(ctx, t)
	annotate := func(node, key, value string) []string {
		return patchNodeMetadataArgs(node, `{"annotations":{"`+key+`":`+value+`}}`)
	}
	tests := []kubectlAccessCase{
		{"own annotation", config, annotate(own, "kith.network/test", `"1"`), ""},
		{"remove own annotation", config, annotate(own, "kith.network/test", "null"), ""},
		{"another node", config, annotate(other, "kith.network/test", `"1"`), "the Node that it runs on"},
		{"token not bound to a node", unbound, annotate(own, "kith.network/test", `"1"`), "the Node that it runs on"},
		{"foreign annotation", config, annotate(own, "example.com/test", `"1"`), "annotations kith.network/*"},
		{"remove a foreign annotation", config, annotate(own, "node.alpha.kubernetes.io/ttl", "null"), "annotations kith.network/*"},
		{"label", config, patchNodeMetadataArgs(own, `{"labels":{"test":"1"}}`), "only change a Node's annotations"},
		{"finalizer", config, patchNodeMetadataArgs(own, `{"finalizers":["example.com/test"]}`), "only change a Node's annotations"},
		{"spec", config, []string{"patch", "node", own, "--type", "merge", "-p", `{"spec":{"unschedulable":true}}`}, "only change a Node's annotations"},
		{"a taint", config, []string{"taint", "node", own, "example.com/test=1:PreferNoSchedule"}, "only remove the taint"},
		{"delete", config, []string{"delete", "node", other, "--dry-run=server"}, "forbidden"},
		{"the gossip key", config, []string{"-n", "kith-system", "get", "secret", "kith-gossip", "-o", "name"}, ""},
		{"another secret", config, []string{"-n", "kith-system", "get", "secret", "other"}, "forbidden"},
		{"all secrets", config, []string{"-n", "kith-system", "get", "secrets"}, "forbidden"},
		{"create another secret", config, []string{"-n", "kith-system", "create", "secret", "generic", "other"}, "only create the Secret kith-gossip"},
		{"gossip secret with a signing key entry", config, []string{"-n", "kith-system", "create", "secret", "generic", "kith-gossip", "--from-literal=key=x", "--from-literal=node.x=y"}, "only create the gossip key"},
		{"the gossip key again", config, []string{"-n", "kith-system", "create", "secret", "generic", "kith-gossip", "--from-literal=key=x"}, "already exists"},
		{"a secret elsewhere", config, []string{"-n", "default", "create", "secret", "generic", "kith-gossip"}, "forbidden"},
		{"pods", config, []string{"get", "pods", "-A", "-o", "name"}, ""},
		{"change pods", config, []string{"-n", "kith-system", "label", "pod", pod, "test=1"}, "forbidden"},
		{"get Kith's admission policies", config, []string{"get", "validatingadmissionpolicy/kith-annotations", "validatingadmissionpolicybinding/kith-pod-cidrs", "-o", "name"}, ""},
		{"list all admission policies", config, []string{"get", "validatingadmissionpolicies"}, "forbidden"},
		{"delete Kith's admission binding", config, []string{"delete", "validatingadmissionpolicybinding", "kith-annotations"}, "forbidden"},
		{"accept a signing key", config, []string{"-n", "kith-system", "patch", "secret", "kith-gossip", "--type=merge", "-p", `{"stringData":{"node.x":"u k"}}`}, "forbidden"},
		{"change cluster policies", config, []string{"auth", "can-i", "patch", "clusternetworkpolicies.policy.networking.k8s.io"}, "no"},
		{"create events", config, []string{"auth", "can-i", "create", "events.events.k8s.io", "-A"}, ""},
		{"create core/v1 events", config, []string{"auth", "can-i", "create", "events", "-A"}, "no"},
		{"patch events", config, []string{"auth", "can-i", "patch", "events.events.k8s.io", "-A"}, "no"},
		{"list events", config, []string{"auth", "can-i", "list", "events.events.k8s.io", "-A"}, "no"},
		{"exec", config, []string{"auth", "can-i", "create", "pods/exec", "-A"}, "no"},
	}
	runAccessCases(ctx, t, tests)
	checkStatusPatches(ctx, t, config, own, map[string]string{
		`"conditions":[{"type":"NetworkUnavailable","status":"False"}]`: "",
		`"conditions":[{"type":"NetworkUnavailable","status":"True"}]`:  "condition NetworkUnavailable to False",
		`"conditions":[{"type":"Ready","status":"False"}]`:              "condition NetworkUnavailable to False",
		`"addresses":[{"type":"InternalIP","address":"192.0.2.1"}]`:     "only change a Node's annotations",
	})
	checkStatusPatches(ctx, t, config, other, map[string]string{`"conditions":[{"type":"NetworkUnavailable","status":"False"}]`: "the Node that it runs on"})
}

//kith:ci
func TestPodStartRequestsHaveTheirOwnFlowSchema(t *testing.T) {
	fixture.Must(t, fixture.CheckFlowSchema(t.Context(), sharedCluster.Kubeconfig()))
}

// checkStatusPatches applies each key of tests as a patch to a Node's status, using the kubeconfig file config. The map
// value is a substring of the expected error, or empty if the patch must succeed. It uses client-go because kubectl
// reads the status before patching, and agents have no permission to read it.
func checkStatusPatches(ctx context.Context, t *testing.T, config, node string, tests map[string]string) {
	t.Helper()
	restConfig, err := clientcmd.BuildConfigFromFlags("", config)
	if err != nil {
		t.Fatal(err)
	}
	client, err := kubernetes.NewForConfig(restConfig)
	if err != nil {
		t.Fatal(err)
	}
	for fields, denied := range tests {
		_, err := client.CoreV1().Nodes().Patch(ctx, node, types.StrategicMergePatchType, []byte(`{"status":{`+fields+`}}`), metav1.PatchOptions{}, "status")
		if (err == nil) != (denied == "") || err != nil && !strings.Contains(err.Error(), denied) {
			t.Errorf("patch status of %s with %s: got error %v, want %q", node, fields, err, denied)
		}
	}
}

// kubectlAccessCase is a kubectl command, the credentials to run it with, and a substring of the expected error. An
// empty wantDenial means that the command must succeed.
type kubectlAccessCase struct {
	name       string
	kubeconfig string
	args       []string
	wantDenial string
}

// TestOnlyAgentMayWriteItsNodeAnnotations checks that no other writer of Nodes can change Kith's annotations, and that
// a kubelet cannot choose its pod CIDRs. Other writes by kubelets and administrators must still work.
//
//kith:ci
func TestOnlyAgentMayWriteItsNodeAnnotations(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	own, _, other := pickAgent(ctx, t)
	kubelet, err := sharedCluster.KubeletKubeconfig(own)
	if err != nil {
		t.Fatal(err)
	}
	newKubelet, err := sharedCluster.KubeletKubeconfig("not-there")
	if err != nil {
		t.Fatal(err)
	}
	admin := sharedCluster.Kubeconfig()
	node := func(fields string) string {
		path := filepath.Join(t.TempDir(), "node")
		if err := os.WriteFile(path, []byte(`{"apiVersion":"v1","kind":"Node","metadata":{"name":"not-there"`+fields+`}`), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	const agents, claim = "its own Kith agent", `{"annotations":{"kith.network/claim":"x"}}`
	const breakGlass = "--as-group=kith:break-glass"
	runAccessCases(ctx, t, []kubectlAccessCase{
		{"an administrator", admin, patchNodeMetadataArgs(other, claim), agents},
		{"an administrator removes an annotation", admin, patchNodeMetadataArgs(other, `{"annotations":{"kith.network/signing-public-key":null}}`), agents},
		{"through the status subresource", admin, append(patchNodeMetadataArgs(other, claim), "--subresource=status"), agents},
		{"break-glass group sets an annotation", admin, append(patchNodeMetadataArgs(other, `{"annotations":{"kith.network/test":"1"}}`), "--as=somebody", "--as-group=system:masters", breakGlass), ""},
		{"break-glass group removes the annotation", admin, append(patchNodeMetadataArgs(other, `{"annotations":{"kith.network/test":null}}`), "--as=somebody", "--as-group=system:masters", breakGlass), ""},
		{"break-glass group still needs RBAC for Nodes", admin, append(patchNodeMetadataArgs(other, claim), "--as=somebody", breakGlass), "User \"somebody\" cannot"},
		{"its kubelet", kubelet, patchNodeMetadataArgs(own, claim), agents},
		{"a new Node with a claim", newKubelet, []string{"create", "-f", node(`,"annotations":{"kith.network/claim":"x"}}`)}, agents},
		{"a new Node with a pod CIDR", newKubelet, []string{"create", "-f", node(`},"spec":{"podCIDR":"198.51.100.0/24","podCIDRs":["198.51.100.0/24"]}`)}, "choose its own pod CIDRs"},
		{"a new Node with a pod CIDR in the old field", newKubelet, []string{"create", "-f", node(`},"spec":{"podCIDR":"198.51.100.0/24"}`)}, "choose its own pod CIDRs"},
		{"a new Node", newKubelet, []string{"create", "--dry-run=server", "-f", node(`}`)}, ""},
		{"a kubelet's annotation", kubelet, patchNodeMetadataArgs(own, `{"annotations":{"example.com/test":"1"}}`), ""},
		{"a kubelet removes its annotation", kubelet, patchNodeMetadataArgs(own, `{"annotations":{"example.com/test":null}}`), ""},
		{"an administrator's label", admin, patchNodeMetadataArgs(other, `{"labels":{"example.com/test":null}}`), ""},
	})
	// The API server adds default values to Kith's admission policies. The agents must not report that as a
	// modification.
	for _, r := range allAgentStatuses(t) {
		for _, problem := range r.Problems {
			if strings.Contains(problem, "admission polic") {
				t.Errorf("%s: %s", r.Node, problem)
			}
		}
	}
}

// TestMirrorPodsAreLimitedToAllowedNamespaces checks that, with mirrorPodNamespaces set, a kubelet can create mirror
// pods only in those namespaces. Other users are unaffected.
//
//kith:ci
func TestMirrorPodsAreLimitedToAllowedNamespaces(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	own, _, _ := pickAgent(ctx, t)
	kubelet, err := sharedCluster.KubeletKubeconfig(own)
	if err != nil {
		t.Fatal(err)
	}
	uid := kubectl(ctx, t, "get", "node", own, "-o", "jsonpath={.metadata.uid}")
	pod := filepath.Join(t.TempDir(), "pod")
	manifest := fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"mirror","annotations":{"kubernetes.io/config.mirror":"x"},`+
		`"ownerReferences":[{"apiVersion":"v1","kind":"Node","name":%q,"uid":%q,"controller":true}]},`+
		`"spec":{"nodeName":%q,"containers":[{"name":"c","image":"x"}]}}`, own, uid, own)
	if err := os.WriteFile(pod, []byte(manifest), 0o600); err != nil {
		t.Fatal(err)
	}
	create := func(namespace string) []string {
		return []string{"-n", namespace, "create", "--dry-run=server", "-f", pod}
	}
	runAccessCases(ctx, t, []kubectlAccessCase{{"a kubelet without the policy", kubelet, create("default"), ""}})
	text := renderMirrorPodPolicy(t, "kube-system")
	t.Cleanup(func() {
		if _, err := sharedCluster.Kubectl(context.Background(), "delete", "validatingadmissionpolicy/kith-mirror-pods", "validatingadmissionpolicybinding/kith-mirror-pods"); err != nil {
			t.Error(err)
		}
	})
	if err := sharedCluster.Apply(ctx, text); err != nil {
		t.Fatal(err)
	}
	// The API server takes a moment to load a new admission policy.
	for {
		out, err := sharedCluster.Kubectl(ctx, append([]string{"--kubeconfig", kubelet}, create("default")...)...)
		if err != nil && strings.Contains(out+err.Error(), "mirrorPodNamespaces") {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("got %s (%v), want a denial", out, err)
		}
	}
	runAccessCases(ctx, t, []kubectlAccessCase{
		{"a kubelet in another namespace", kubelet, create("default"), "only create mirror pods in the namespaces"},
		{"a kubelet in an allowed namespace", kubelet, create("kube-system"), ""},
		{"an administrator", sharedCluster.Kubeconfig(), create("default"), ""},
	})
}

// renderMirrorPodPolicy renders the chart's admission policy for the given mirrorPodNamespaces.
func renderMirrorPodPolicy(t *testing.T, namespaces ...string) string {
	t.Helper()
	file := filepath.Join(sharedCluster.RepoRoot, "deploy", "helm", "kith", "templates", "mirrorpods.yaml")
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	toJSON := func(v any) (string, error) { b, err := json.Marshal(v); return string(b), err }
	// The labels are irrelevant to this test, so stub them.
	label := func(string, any) string { return "app.kubernetes.io/name: kith" }
	indent := func(by int, text string) string { return "\n" + strings.Repeat(" ", by) + text }
	chart, err := template.New("mirrorpods").Funcs(template.FuncMap{"toJson": toJSON, "include": label, "nindent": indent}).Parse(string(text))
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	if err := chart.Execute(&b, map[string]any{
		"Values": map[string]any{"mirrorPodNamespaces": namespaces}, "Release": map[string]any{"Namespace": "kith-system", "Name": "kith"},
	}); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func runAccessCases(ctx context.Context, t *testing.T, tests []kubectlAccessCase) {
	t.Helper()
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			out, err := sharedCluster.Kubectl(ctx, append([]string{"--kubeconfig", tt.kubeconfig}, tt.args...)...)
			switch {
			case tt.wantDenial == "" && err != nil:
				t.Errorf("got %v, want success", err)
			case tt.wantDenial != "" && err == nil:
				t.Errorf("got success (%s), want a denial", out)
			case tt.wantDenial != "" && !strings.Contains(out+err.Error(), tt.wantDenial):
				t.Errorf("want a denial with %q, got %v", tt.wantDenial, err)
			}
		})
	}
}

func patchNodeMetadataArgs(node, metadata string) []string {
	return []string{"patch", "node", node, "--type", "merge", "-p", `{"metadata":` + metadata + `}`}
}

// pickAgent returns the name of one node, the name of the agent pod on that node, and the name of a different node.
func pickAgent(ctx context.Context, t *testing.T) (node, pod, other string) {
	t.Helper()
	out := kubectl(ctx, t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} {end}`)
	words := strings.Fields(out)
	if len(words) < 4 {
		t.Fatalf("want at least two agents, got %q", out)
	}
	return words[0], words[1], words[2]
}

// agentKubeconfig writes a kubeconfig with a token of the agents' service account, and returns its path. tokenFlags are
// passed to `kubectl create token`.
func agentKubeconfig(ctx context.Context, t *testing.T, tokenFlags ...string) string {
	t.Helper()
	token := kubectl(ctx, t, append([]string{"-n", "kith-system", "create", "token", "kith"}, tokenFlags...)...)
	cluster := kubectl(ctx, t, "config", "view", "--raw", "--minify", "-o", `jsonpath={.clusters[0].cluster}`)
	text := `{"apiVersion":"v1","kind":"Config","current-context":"c","clusters":[{"name":"c","cluster":` + cluster + `}],` +
		`"contexts":[{"name":"c","context":{"cluster":"c","user":"agent"}}],"users":[{"name":"agent","user":{"token":"` + token + `"}}]}`
	path := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestAgentClearsNotReadyTaintAndCondition checks that the agent removes its not-ready taint and clears
// NetworkUnavailable whenever they are set again.
//
//kith:ci
func TestAgentClearsNotReadyTaintAndCondition(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	node := sharedCluster.Members[1].Name
	unavailable := `{"status":{"conditions":[{"type":"NetworkUnavailable","status":"True","reason":"NoRouteCreated"}]}}`
	kubectl(ctx, t, "patch", "node", node, "--subresource=status", "-p", unavailable)
	kubectl(ctx, t, "taint", "node", node, "kith.network/agent-not-ready:NoSchedule", "example.com/mine:PreferNoSchedule")
	t.Cleanup(func() {
		if _, err := sharedCluster.Kubectl(context.Background(), "taint", "node", node, "example.com/mine-"); err != nil {
			t.Error(err)
		}
	})
	kubectl(ctx, t, "wait", "node", node, "--for=jsonpath={.status.conditions[?(@.type=='NetworkUnavailable')].reason}=KithEnforces", "--timeout=600s")
	for {
		// Poll, because the node controller adds its own taint for NetworkUnavailable, and removes it some time after
		// the condition clears.
		taints := kubectl(ctx, t, "get", "node", node, "-o", "jsonpath={.spec.taints[*].key}")
		if taints == "example.com/mine" {
			return
		}
		time.Sleep(200 * time.Millisecond)
	}
}
