package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/flow"
)

// TestPolicyDiffMatchesGolden checks the output and exit code of `kith policy diff`.
func TestPolicyDiffMatchesGolden(t *testing.T) {
	dir, err := filepath.Abs("testdata/diff")
	if err != nil {
		t.Fatal(err)
	}
	for name, args := range map[string]string{
		"text":     "old.yaml new.yaml -f pods.yaml",
		"markdown": "old.yaml new.yaml -f pods.yaml -o markdown --flows flows.json",
		"json":     "old.yaml new.yaml -f pods.yaml -o json",
		"flows":    "old.yaml new.yaml -f pods.yaml --flows flows.json",
		"close":    "none.yaml old.yaml -f pods.yaml",
		"same":     "old.yaml old.yaml -f pods.yaml",
		"nobody":   "old.yaml new.yaml",
		"one":      "old.yaml",
		"bad":      "old.yaml bad.yaml -f pods.yaml",
		"pods":     "pods.yaml fewer-pods.yaml -f old.yaml",
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(dir)
			code, stdout, stderr := runKith(t, append([]string{"policy", "diff"}, strings.Fields(args)...)...)
			checkGolden(t, filepath.Join(dir, name+".golden"), []byte(fmt.Sprintf("$ kith policy diff %s\n%s%sexit %d\n", args, stderr, stdout, code)))
		})
	}
}

// TestPolicyDiffReadsGitRevisions checks that REV:PATH reads files as of that revision from any working directory, and
// that errors show the path as the user gave it.
func TestPolicyDiffReadsGitRevisions(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Fatal(err)
	}
	repository := t.TempDir()
	t.Chdir(repository)
	git := func(args ...string) {
		t.Helper()
		args = append([]string{"-c", "user.name=t", "-c", "user.email=t@example.com", "-c", "commit.gpgsign=false"}, args...)
		if out, err := exec.Command("git", args...).CombinedOutput(); err != nil {
			t.Fatalf("git %v: %v\n%s", args, err, out)
		}
	}
	write := func(name, text string) {
		t.Helper()
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	const pods = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\n---\napiVersion: v1\nkind: Pod\nmetadata: {name: b}\n"
	const deny = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: deny}\nspec: {podSelector: {}}\n"
	git("init", "-q", "-b", "main")
	write("deploy/pods.yaml", pods)
	write("deploy/inner/wrong.yaml", strings.Replace(deny, "podSelector", "podSelectr", 1))
	write(".gitattributes", "deploy export-ignore\n")
	git("add", ".")
	git("commit", "-qm", "one")
	git("tag", "wrong")
	write("deploy/inner/wrong.yaml", "")
	git("commit", "-qam", "two")
	write("deploy/inner/deny.yaml", deny)
	for _, where := range []string{".", "deploy"} {
		t.Chdir(filepath.Join(repository, where))
		manifestDir := filepath.Join(repository, "deploy")
		for _, tt := range []struct {
			args, want string
			code       int
		}{
			{"main:deploy/ " + manifestDir, "- from default/*, 0.0.0.0/0: all ports\n", exitDifferent},
			{"main:deploy main:deploy", "Nothing changes.", exitReady},
			{"main:deploy/pods.yaml main:deploy", "Nothing changes.", exitReady},
			{"wrong:deploy " + manifestDir, "wrong:deploy/inner/wrong.yaml:4: ", exitReady},
			{manifestDir + " wrong:deploy", "wrong:deploy/inner/wrong.yaml:4: ", exitUsage},
			{"main:nothing " + manifestDir, "note: main:nothing: the path does not exist in this revision", exitDifferent},
			{"main:nothing wrong:./nothing", "neither main:nothing nor wrong:./nothing exists", exitUsage},
			{"nobody:deploy " + manifestDir, "read nobody:deploy: git: ", exitUsage},
		} {
			code, stdout, stderr := runKith(t, append([]string{"policy", "diff"}, strings.Fields(tt.args)...)...)
			if code != tt.code || !strings.Contains(stdout+stderr, tt.want) {
				t.Errorf("in %s, %s: code %d, lacks %q\n%s%s", where, tt.args, code, tt.want, stdout, stderr)
			}
		}
	}
	t.Setenv("PATH", "")
	if code, _, stderr := runKith(t, "policy", "diff", "main:deploy", "main:deploy"); code != exitUsage || !strings.Contains(stderr, "git was not found in PATH") {
		t.Errorf("without git: code %d, %s", code, stderr)
	}
}

// writeFlowsFile writes a file with extraRecords, followed by flow records between the pods den/thief and shop/api. It
// returns the file's path.
func writeFlowsFile(t *testing.T, extraRecords ...flow.Record) string {
	t.Helper()
	record := func(end flow.Direction, verdict flow.Verdict, from, address string) flow.Record {
		return flow.Record{
			Time: time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), Node: "n-1", Direction: end, Verdict: verdict, Protocol: "TCP", Count: 2,
			Source:      flow.Endpoint{Address: netip.MustParseAddr(address), Port: 4000, Owner: &flow.Owner{Namespace: "den", Pod: from, Workload: "Deployment/" + from}},
			Destination: flow.Endpoint{Address: netip.MustParseAddr("10.244.1.3"), Port: 80, Owner: &flow.Owner{Namespace: "shop", Pod: "api"}},
		}
	}
	back := record(flow.Egress, flow.Allowed, "thief", "10.244.1.2")
	back.Source, back.Destination = back.Destination, back.Source
	back.Destination.Port = 8080
	file := filepath.Join(t.TempDir(), "flows.json")
	out, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = out.Close() }()
	for _, r := range append(extraRecords, record(flow.Egress, flow.Allowed, "thief", "10.244.1.2"), record(flow.Ingress, flow.Denied, "thief", "10.244.1.2"), back) {
		if err := json.NewEncoder(out).Encode(r); err != nil {
			t.Fatal(err)
		}
	}
	return file
}

// TestDryRunReportsAffectedConnections checks `kith policy dry-run` with a cluster's objects and a file of recorded
// flows.
func TestDryRunReportsAffectedConnections(t *testing.T) {
	kubeconfig := startShopCluster(t)
	file := filepath.Join(t.TempDir(), "policy.yaml")
	policy := networkingv1.NetworkPolicy{
		TypeMeta: metav1.TypeMeta{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy"}, ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "no-way-out"},
		Spec: networkingv1.NetworkPolicySpec{PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeEgress}},
	}
	text, err := json.Marshal(policy)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, text, 0o644); err != nil {
		t.Fatal(err)
	}
	dir, err := filepath.Abs("testdata/diff")
	if err != nil {
		t.Fatal(err)
	}
	_, stdout, _ := runKith(t, "policy", "dry-run", "--kubeconfig", kubeconfig, "--flows", writeFlowsFile(t), "-f", file, "--delete", "shop/closed")
	checkGolden(t, filepath.Join(dir, "dry-run.golden"), []byte(stdout))
	lost := flow.Record{Time: time.Date(2026, 3, 4, 5, 6, 8, 0, time.UTC), Node: "n-1", Lost: 3, LossCause: "too much at once"}
	for _, tt := range []struct {
		args, flows string
		code        int
		want        []string
	}{
		{"-f " + file, writeFlowsFile(t), exitDifferent, []string{"Would be denied:\n  shop/api → den/thief 8080/TCP: 2 times, last at 2026-03-04T05:06:07Z\n      egress: no rule of shop/no-way-out allows it; before: no policy denies it\n", "Connections since 2026-03-04T05:06:07Z: 4."}},
		{"--delete shop/closed", writeFlowsFile(t), exitDifferent, []string{"Would be allowed:\n  den/thief → shop/api 80/TCP: 2 times", "ingress: no policy denies it; before: no rule of shop/closed allows it"}},
		{"--delete shop/closed --since 1h --details", writeFlowsFile(t), exitUsage, []string{"+ from node n-1, all pods, 0.0.0.0/0: all ports (usage unknown)", "No connections were recorded, so usage is unknown."}},
		{"--delete shop/open", writeFlowsFile(t), exitUsage, []string{"--delete shop/open: the cluster has no such policy"}},
		{"--delete shop/closed -o json", writeFlowsFile(t, lost), exitDifferent, []string{`"from": "den/thief"`, `"n-1: 3 records are missing: too much at once"`}},
		{"", writeFlowsFile(t), exitUsage, []string{"specify policies to apply with -f"}},
	} {
		args := append([]string{"policy", "dry-run", "--kubeconfig", kubeconfig, "--flows", tt.flows}, strings.Fields(tt.args)...)
		code, stdout, stderr := runKith(t, args...)
		for _, want := range tt.want {
			if code != tt.code || !strings.Contains(stdout+stderr, want) {
				t.Errorf("%s: code %d, want %d, lacks %q\n%s%s", tt.args, code, tt.code, want, stdout, stderr)
			}
		}
	}
}

// TestDryRunIsInconclusiveWithUnresponsiveNode checks that, if a node does not respond, the output mentions the node
// and the exit code means "unknown".
func TestDryRunIsInconclusiveWithUnresponsiveNode(t *testing.T) {
	list := func(kind string) metav1.TypeMeta { return metav1.TypeMeta{APIVersion: "v1", Kind: kind} }
	kubeconfig := fakeAPIServer(t, http.StatusNotFound, map[string]any{
		"/api/v1/namespaces": corev1.NamespaceList{TypeMeta: list("NamespaceList")},
		"/api/v1/nodes":      corev1.NodeList{TypeMeta: list("NodeList"), Items: []corev1.Node{*nodeNamed("n1")}},
		"/api/v1/pods":       corev1.PodList{TypeMeta: list("PodList")},
		"/apis/networking.k8s.io/v1/networkpolicies": networkingv1.NetworkPolicyList{
			TypeMeta: metav1.TypeMeta{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicyList"},
			Items:    []networkingv1.NetworkPolicy{{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "closed"}}},
		},
		"/apis/apps/v1/namespaces/kith-system/daemonsets/kith": map[string]any{"spec": map[string]any{"selector": map[string]any{"matchLabels": map[string]any{"app": "kith"}}}},
		"/api/v1/namespaces/kith-system/pods":                  corev1.PodList{},
	})
	code, stdout, stderr := runKith(t, "policy", "dry-run", "--kubeconfig", kubeconfig, "--delete", "shop/closed")
	if code != exitUsage || !strings.Contains(stdout, "Flow records are incomplete: n1 is not responding: there is no pod of DaemonSet") {
		t.Errorf("code %d\n%s%s", code, stdout, stderr)
	}
}

// TestPolicyDiffTakesPodsFromClusterOrStdin checks that --live uses the cluster's pods but not its policies, and that
// shared objects can come from standard input.
func TestPolicyDiffTakesPodsFromClusterOrStdin(t *testing.T) {
	kubeconfig := startShopCluster(t)
	t.Chdir("testdata/diff")
	const want = "shop/api\n  - from all pods, 0.0.0.0/0: all ports\n"
	closed := filepath.Join(t.TempDir(), "closed.yaml")
	text := "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: shut, namespace: shop}\nspec: {podSelector: {}}\n"
	if err := os.WriteFile(closed, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	if code, stdout, stderr := runKith(t, "policy", "diff", "none.yaml", closed, "--live", "--kubeconfig", kubeconfig); code != exitDifferent || !strings.Contains(stdout, "shop/api\n  - from node n-1, all pods, 0.0.0.0/0: all ports\n") {
		t.Errorf("--live: code %d\n%s%s", code, stdout, stderr)
	}
	if code, _, stderr := runKith(t, "policy", "diff", "none.yaml", closed, "--live", "-f", "-", "--kubeconfig", kubeconfig); code != exitDifferent {
		t.Errorf("--live -f -: code %d\n%s", code, stderr)
	}
	var out, errors strings.Builder
	c := console{name: "kith", out: &out, err: &errors, in: strings.NewReader("apiVersion: v1\nkind: Pod\nmetadata: {name: api, namespace: shop}\n---\napiVersion: v1\nkind: Pod\nmetadata: {name: thief, namespace: den}\n")}
	if code := c.run(t.Context(), []string{"policy", "diff", "none.yaml", closed, "-f", "-"}); code != exitDifferent || !strings.Contains(out.String(), want) {
		t.Errorf("-f -: code %d\n%s%s", code, out.String(), errors.String())
	}
}
