package migrate

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/install"
)

func TestInterruptedNodeIsProcessedFirst(t *testing.T) {
	node := func(name, label string, taints ...corev1.Taint) corev1.Node {
		return corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{label: "true"}}, Spec: corev1.NodeSpec{Taints: taints}}
	}
	nodes := []corev1.Node{
		node("control", "node-role.kubernetes.io/control-plane"), node("done", install.MigratedLabel), node("old", ""),
		node("interrupted", install.MigratedLabel, corev1.Taint{Key: taintKey}),
	}
	for _, tt := range []struct {
		only string
		done func(corev1.Node) bool
		want string
	}{
		{"", isMigrated, "[interrupted old control] <nil>"},
		{"", usesPreviousPlugin, "[interrupted done] <nil>"},
		{"control old done", isMigrated, "[interrupted control old] <nil>"},
		{"typo", isMigrated, "[] --node typo: there is no such Linux node"},
	} {
		todo, err := pendingNodes(nodes, strings.Fields(tt.only), tt.done)
		if got := fmt.Sprint(nodeNames(todo), err); got != tt.want {
			t.Errorf("got %s, want %s", got, tt.want)
		}
	}
}

func TestForceFlagDoesNotAllowEvictingStaticPods(t *testing.T) {
	pods := []*corev1.Pod{
		{ObjectMeta: metav1.ObjectMeta{Name: "bare"}},
		{ObjectMeta: metav1.ObjectMeta{Name: "static", Annotations: map[string]string{corev1.MirrorPodAnnotationKey: "1"}}},
	}
	if err := fmt.Sprint(Migrator{Force: true}.checkEvictable(pods)); strings.Contains(err, "bare") || !strings.Contains(err, "static pod /static") {
		t.Error(err)
	}
}
