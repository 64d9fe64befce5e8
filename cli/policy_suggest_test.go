package cli

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// TestPolicySuggestMatchesGoldenAndDocs checks the output of `kith policy suggest`, that the policies deny unrecorded
// traffic, and that the example in docs/policy/tutorial.md is current.
func TestPolicySuggestMatchesGoldenAndDocs(t *testing.T) {
	dir, err := filepath.Abs("testdata/suggest")
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("../docs/policy/tutorial.md")
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(dir)
	for _, tt := range []struct{ name, args string }{
		{"namespace", "shop"},
		{"web", "shop/web"},
		{"workload", "shop/db --ingress"},
		{"json", "shop/db --egress --rare -o json"},
		{"names", "shop/backup"},
		{"addresses", "shop/backup --addresses"},
		{"nothing", "kube-system --since 1h"},
		{"nobody", "shop/wep"},
	} {
		args := "policy suggest " + tt.args + " --flows flows.json -f cluster.yaml"
		code, stdout, stderr := runKith(t, strings.Fields(args)...)
		checkGolden(t, filepath.Join(dir, tt.name+".golden"), []byte(fmt.Sprintf("$ kith %s\n%s%sexit %d\n", args, stderr, stdout, code)))
		if strings.HasPrefix(tt.args, "shop/backup") || code == exitUsage {
			continue
		}
		if shown := strings.TrimSpace(stdout); tt.name == "web" && !strings.Contains(string(page), shown) {
			t.Errorf("docs/policy/tutorial.md does not contain this output:\n%s", shown)
		}
		to := "shop/db-0"
		if tt.name == "web" {
			to = "shop/web-5d9f-x7"
		}
		applied := filepath.Join(t.TempDir(), "suggested.yaml")
		if err := os.WriteFile(applied, []byte(stdout), 0o600); err != nil {
			t.Fatal(err)
		}
		if code, out, stderr := runKith(t, "policy", "check", "-f", "cluster.yaml", "-f", applied, "--from", "kube-system/coredns-77-1", "--to", to, "--port", "22"); code != 0 || !strings.HasPrefix(out, "deny") && tt.name != "json" {
			t.Errorf("%s: the policies do not deny unrecorded traffic: %s%s", tt.name, out, stderr)
		}
	}
}

func TestPolicySuggestRejectsBadArguments(t *testing.T) {
	for args, want := range map[string]string{
		"":                 "specify namespaces or workloads, such as shop or shop/web",
		"shop/":            `"shop/": use NS/`,
		"shop --since -1m": "--since -1m0s: use a positive duration",
		"shop -f x.yaml":   "-f without --flows",
		"shop --flows nowhere -f testdata/suggest/cluster.yaml": "read flows: open nowhere",
	} {
		if code, _, stderr := runKith(t, append([]string{"policy", "suggest"}, strings.Fields(args)...)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: code %d, lacks %q\n%s", args, code, want, stderr)
		}
	}
}

// TestPolicySuggestNeedsRecordsOfAllNodes checks that the command reads the cluster's objects, and generates nothing if
// a node's flow records are unavailable.
func TestPolicySuggestNeedsRecordsOfAllNodes(t *testing.T) {
	responses := exampleClusterLists(t)
	responses["/api/v1/namespaces/kith-system/pods"] = corev1.PodList{}
	responses["/apis/apps/v1/namespaces/kith-system/daemonsets/kith"] = appsv1.DaemonSet{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kith-system", Name: "kith"},
		Spec:       appsv1.DaemonSetSpec{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": "kith"}}},
	}
	kubeconfig := fakeAPIServer(t, http.StatusNotFound, responses)
	code, stdout, stderr := runKith(t, "policy", "suggest", "shop", "--kubeconfig", kubeconfig)
	if code != exitUsage || stdout != "" || !strings.Contains(stderr, "node-1 is not responding: ") || !strings.Contains(stderr, "no policies were generated") {
		t.Errorf("code %d\n%s%s", code, stdout, stderr)
	}
	code, stdout, stderr = runKith(t, "policy", "suggest", "shop", "--kubeconfig", kubeconfig, "--flows", "testdata/suggest/flows.json")
	if code != exitDifferent || !strings.Contains(stdout, "kind: NetworkPolicy") || !strings.Contains(stderr, "Undecided: shop/web") {
		t.Errorf("code %d\n%s%s", code, stdout, stderr)
	}
}
