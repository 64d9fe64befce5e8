package migrate

import (
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestNodePluginsAreDrainedAfterAllPodsWithVolumes(t *testing.T) {
	pod := func(name, owner string, volume corev1.VolumeSource) *corev1.Pod {
		return &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Name: name, OwnerReferences: []metav1.OwnerReference{{Kind: owner, Controller: new(true)}}},
			Spec:       corev1.PodSpec{Volumes: []corev1.Volume{{VolumeSource: volume}}},
		}
	}
	var names [3][]string
	for i, phase := range drainPhases([]*corev1.Pod{
		pod("plugin", "DaemonSet", corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{}}),
		pod("logger", "DaemonSet", corev1.VolumeSource{CSI: &corev1.CSIVolumeSource{}}),
		pod("db", "StatefulSet", corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{}}),
		pod("web", "ReplicaSet", corev1.VolumeSource{}),
	}) {
		for _, p := range phase {
			names[i] = append(names[i], p.Name)
		}
	}
	if got, want := fmt.Sprint(names), "[[db web] [logger] [plugin]]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestDeletedPodIsFinishedOnlyAfterItsVolumesAreUnmounted(t *testing.T) {
	for _, tt := range []struct {
		name  string
		phase corev1.PodPhase
		grace *int64
		want  bool
	}{
		{"running", corev1.PodRunning, nil, false},
		{"completed Job", corev1.PodSucceeded, nil, true},
		{"containers stopped, volumes mounted", corev1.PodFailed, new(int64(30)), false},
		{"kept by a finalizer", corev1.PodSucceeded, new(int64(0)), true},
	} {
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{DeletionGracePeriodSeconds: tt.grace}, Status: corev1.PodStatus{Phase: tt.phase}}
		if got := isFinished(p); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}
