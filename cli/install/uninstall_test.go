package install

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

func TestSavedSettingsOfVersion1AreRead(t *testing.T) {
	const stored = `{"version":1,"image":"example.com/kith:v1","imagePullSecrets":["login"],"config":"stateDir: /data/kith\n"}`
	got, err := decodeSavedSettings(stored)
	want := Settings{Image: nodepod.Image{Name: "example.com/kith:v1", PullSecrets: []string{"login"}}, Config: "stateDir: /data/kith\n"}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	if _, err := decodeSavedSettings(`{"version":2}`); err == nil {
		t.Error("a later version was accepted")
	}
}

func annotatedNode(name, key, value string) corev1.Node {
	return corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{}, Annotations: map[string]string{key: value}}}
}

func TestCleanupReportClaimsOnlyVerifiedNodes(t *testing.T) {
	nodes := []corev1.Node{annotatedNode("a", claim.SigningKeyAnnotation, "key"), annotatedNode("b", claim.SigningKeyAnnotation, "key")}
	clean := nodetask.Result{VerifiedClean: true, FoundInstallRecord: true}
	for _, tt := range []struct {
		name, config     string
		b                *nodetask.Result
		wantOut, wantErr string
	}{
		{"clean", "", &clean, "Cleaned up all 2 nodes.", ""},
		{"no record", "", &nodetask.Result{VerifiedClean: true}, "the agents on b kept no record", ""},
		{"old image", DefaultConfig, &nodetask.Result{}, "Cleaned up 1 of 2 nodes.\nwarning: the cleanup ran on b, but did not verify", ""},
		{"old image without a configuration", "", &nodetask.Result{}, "Cleaned up 1 of 2", "keys may remain"},
		{"dead node", "", nil, "Cleaned up 1 of 2", "  b: the node is unreachable\nwait until"},
	} {
		r := cleanupReport{nodes: nodes, results: map[string]nodetask.Result{"a": clean}, settings: Settings{Config: tt.config}}
		if tt.b != nil {
			r.results["b"] = *tt.b
		} else {
			r.unfinished = unfinishedNodes{"b": reasonUnreachable}
		}
		var out strings.Builder
		err := r.print(Installer{Out: &out})
		if !strings.Contains(out.String(), tt.wantOut) || (err == nil) != (tt.wantErr == "") || !strings.Contains(fmt.Sprint(err), tt.wantErr) {
			t.Errorf("%s: got error %v and output:\n%s", tt.name, err, &out)
		}
	}
}

func TestControlPlaneIsCleanedLastWhileNodeTrafficUsesTheMesh(t *testing.T) {
	for value, want := range map[string]string{"": "[[a b] []]", "pods": "[[a b] []]", "pods 100.64.0.1": "[[a b] []]", overlay.FromAllNodes: "[[b] [a]]"} {
		nodes := []corev1.Node{annotatedNode("a", overlay.NodeTrafficAnnotation, value), annotatedNode("b", overlay.NodeTrafficAnnotation, value)}
		nodes[0].Labels["node-role.kubernetes.io/control-plane"] = ""
		if got := fmt.Sprint(cleanupOrder(nodes)); got != want {
			t.Errorf("annotation %q: got %s, want %s", value, got, want)
		}
	}
}

func TestPreparationWarnsWhileGitOpsCanUndoIt(t *testing.T) {
	for _, tt := range []struct {
		manager, config string
		nodeReady       corev1.ConditionStatus
		want            string
	}{
		{"argocd-controller", "encryptNodes: true", corev1.ConditionTrue, "Commit encryptNodes: false"},
		{"kustomize-controller", "encryptNodes: true", corev1.ConditionUnknown, "Flux (field manager kustomize-controller)"},
		{"kustomize-controller", "", corev1.ConditionTrue, "the agents on n1 still run with encryptNodes"},
		{"kustomize-controller", "", corev1.ConditionUnknown, ""},
		{"helm-controller", "encryptNodes: true", corev1.ConditionTrue, ""},
		{"kubectl", "encryptNodes: true", corev1.ConditionTrue, ""},
	} {
		c := Installation{Settings: Settings{Config: tt.config}}
		c.readDaemonSet(&appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{ManagedFields: []metav1.ManagedFieldsEntry{{Manager: tt.manager}}}})
		got := c.SyncWarning([]corev1.Node{{
			ObjectMeta: metav1.ObjectMeta{Name: "n1", Annotations: map[string]string{overlay.NodeTrafficAnnotation: overlay.FromAllNodes}},
			Status:     corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: tt.nodeReady}}},
		}})
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s, configuration %q, Ready=%s: got %q, want %q", tt.manager, tt.config, tt.nodeReady, got, tt.want)
		}
	}
}
