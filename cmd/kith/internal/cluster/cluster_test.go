package cluster

import (
	"context"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func pod(name, node string, created int64, state corev1.ContainerState) corev1.Pod {
	p := corev1.Pod{}
	p.Name, p.Spec.NodeName, p.CreationTimestamp = name, node, metav1.Unix(created, 0)
	p.Status.Phase = corev1.PodRunning
	p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "agent", State: state}}
	return p
}

var running = corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}

func TestMatch(t *testing.T) {
	leaving := pod("leaving", "n2", 9, running)
	leaving.DeletionTimestamp = new(metav1.Now())
	pods := []corev1.Pod{pod("old", "n1", 1, running), pod("new", "n1", 2, running), leaving, pod("b", "n2", 1, running),
		pod("elsewhere", "n4", 1, running), pod("pending", "", 1, running)}
	var got []string
	for _, a := range match([]string{"n3", "n2", "n1"}, pods) {
		name := "none"
		if a.Pod != nil {
			name = a.Pod.Name
		}
		got = append(got, a.Node+"="+name)
	}
	if want := "n1=new n2=b n3=none n4=elsewhere"; strings.Join(got, " ") != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestWhyNotRunning(t *testing.T) {
	waiting := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}}
	behind := pod("p", "n", 1, corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "PodInitializing"}})
	behind.Status.Phase = corev1.PodPending
	broken := behind
	broken.Status.InitContainerStatuses = []corev1.ContainerStatus{{Name: "install-cni", State: waiting}}
	ended := pod("p", "n", 1, corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: 3}})
	for want, p := range map[string]corev1.Pod{"": pod("p", "n", 1, running),
		"container agent is waiting: ImagePullBackOff": pod("p", "n", 1, waiting), "is Pending": behind,
		"container install-cni is waiting: ImagePullBackOff": broken, "container agent exited with code 3": ended} {
		if got := NotRunningReason(&p); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAskStopsAtTheTimeLimit(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	k := &Client{Timeout: time.Second}
	if n := k.AgentStatus(ctx, Agent{Node: "n"}); n.Ready() || n.Error == "" {
		t.Errorf("got %+v", n)
	}
}
