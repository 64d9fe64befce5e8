package install

import (
	"fmt"
	"os"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestCheckpointVersion1IsRead(t *testing.T) {
	text, err := os.ReadFile("testdata/checkpoint-v1.json")
	if err != nil {
		t.Fatal(err)
	}
	c, err := decodeCheckpoint(string(text))
	if err != nil {
		t.Fatal(err)
	}
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{UID: "5a1d2c0e-7f0b-4c57-9d53-0c6f4a8e2b11"},
		Status:     corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{RestartCount: 2}}},
	}
	if *c.Config != "encryptNodes: true\n" || len(c.Templates["kith"].Spec.Containers) != 1 || c.Agents["worker-1"] != agentInstance(pod) {
		t.Errorf("got %+v, want the fixture's configuration, template and agent", c)
	}
	for _, damaged := range []string{"", "{}", `{"version":1}`, strings.Replace(string(text), `"version":1`, `"version":2`, 1)} {
		if _, err := decodeCheckpoint(damaged); err == nil {
			t.Errorf("%q: got no error", damaged)
		}
	}
}

func TestFirstVerifiedBatchHasOneNode(t *testing.T) {
	verified := func(nodes ...string) batch { return batch{nodes: nodes, verify: true} }
	for _, tt := range []struct {
		name                      string
		rollout                   rollout
		touched, unready, healthy string
		want                      []batch
	}{
		{"healthy cluster", rollout{}, "", "", "a b c d", []batch{verified("a"), verified("b", "c"), verified("d")}},
		{"unready nodes are no canary", rollout{}, "", "a b c", "d e", []batch{{nodes: []string{"a", "b", "c"}}, verified("d"), verified("e")}},
		{"a repeated change starts on the nodes it broke", rollout{}, "c", "", "a b", []batch{{nodes: []string{"c"}, verify: true, isRetry: true}, verified("a", "b")}},
		{"rollback", rollout{rollingBack: true}, "a", "", "", []batch{{nodes: []string{"a"}, isRetry: true}}},
		{"all at once", rollout{Installer: Installer{AllAtOnce: true}}, "a", "b", "c", []batch{{nodes: []string{"a", "b", "c"}}}},
	} {
		got := tt.rollout.divide(strings.Fields(tt.touched), strings.Fields(tt.unready), strings.Fields(tt.healthy), 2)
		if fmt.Sprint(got) != fmt.Sprint(tt.want) {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}

func TestRaisedResourcesAndPrivilegedWireGuardAreKept(t *testing.T) {
	memory := func(size string) corev1.ResourceList {
		return corev1.ResourceList{corev1.ResourceMemory: resource.MustParse(size)}
	}
	objects, err := Render(Settings{Containers: Containers{
		"kith/agent":               {Resources: corev1.ResourceRequirements{Requests: memory("5Gi")}},
		"kith/wireguard":           {Resources: corev1.ResourceRequirements{Limits: memory("1Mi")}},
		"kith-wireguard/wireguard": {Resources: corev1.ResourceRequirements{Limits: memory("7Gi")}, SecurityContext: &corev1.SecurityContext{Privileged: new(true)}},
	}})
	var text strings.Builder
	if err == nil {
		err = Print(&text, objects)
	}
	if err != nil {
		t.Fatal(err)
	}
	for part, want := range map[string]int{"memory: 5Gi": 2, "memory: 1Mi": 0, "memory: 512Mi": 1, "memory: 7Gi": 1, "privileged: true": 1} {
		if got := strings.Count(text.String(), part); got != want {
			t.Errorf("got %q %d times, want %d", part, got, want)
		}
	}
}

func TestWireGuardCPURequestFollowsTheImplementation(t *testing.T) {
	for _, tt := range []struct {
		implementation, installed string
		wantLowered               bool
	}{{"kernel", "50m", true}, {"kernel", "1m", true}, {"kernel", "100m", false}, {"auto", "1m", false}} {
		requests := corev1.ResourceList{corev1.ResourceCPU: resource.MustParse(tt.installed)}
		objects, err := Render(Settings{
			Config:     Values{"wireguard.implementation": tt.implementation}.String(),
			Containers: Containers{"kith/wireguard": {Resources: corev1.ResourceRequirements{Requests: requests}}},
		})
		var text strings.Builder
		if err == nil {
			err = Print(&text, objects)
		}
		if got := strings.Contains(text.String(), "cpu: 1m\n"); err != nil || got != tt.wantLowered {
			t.Errorf("%+v: got lowered=%t and error %v", tt, got, err)
		}
	}
}

func TestOtherFieldManagersAreNamed(t *testing.T) {
	for manager, want := range map[string]string{
		"kustomize-controller": "will undo", "argocd-controller": "will undo", clientSideApplyManager: "Patches to it are reset", fieldManager: "[]",
	} {
		set := &appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{ManagedFields: []metav1.ManagedFieldsEntry{{Manager: manager}}}}
		if got := fmt.Sprint(ownershipWarnings(set)); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %q", manager, got, want)
		}
	}
}
