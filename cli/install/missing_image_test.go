package install

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
)

func TestAgentWithoutImageGetsImportAdvice(t *testing.T) {
	for reason, want := range map[string]string{
		"ErrImagePull": cluster.MissingImageRemedy, "ImagePullBackOff": cluster.MissingImageRemedy, "CrashLoopBackOff": "",
	} {
		pod := &corev1.Pod{}
		pod.Status.InitContainerStatuses = []corev1.ContainerStatus{{State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason}}}}
		if check, _ := kubeletCheck(cluster.Agent{Node: "n1", Pod: pod}, &corev1.Node{}, nil); check.Advice != want {
			t.Errorf("%s: got the advice %q, want %q", reason, check.Advice, want)
		}
	}
}
