package status

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
)

func TestAgentWithoutItsImageGetsTheImportRemedy(t *testing.T) {
	waiting := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}}
	pod := &corev1.Pod{Status: corev1.PodStatus{InitContainerStatuses: []corev1.ContainerStatus{{Name: "install-cni", State: waiting}}}}
	n := new(cluster.Client).AgentStatus(t.Context(), cluster.Agent{Node: "new", Pod: pod})
	if got := unavailableAgentProblems(n)[0].Remedy; got != cluster.MissingImageRemedy {
		t.Errorf("got the remedy %q, want %q", got, cluster.MissingImageRemedy)
	}
}
