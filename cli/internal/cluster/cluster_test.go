package cluster

import (
	"context"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func agentPod(name, node string, created int64, state corev1.ContainerState) corev1.Pod {
	p := corev1.Pod{}
	p.Name = name
	p.Spec.NodeName = node
	p.CreationTimestamp = metav1.Unix(created, 0)
	p.Status.Phase = corev1.PodRunning
	p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "agent", State: state}}
	return p
}

var runningState = corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}

func TestMatchAgentsPicksNewestLivePod(t *testing.T) {
	leaving := agentPod("leaving", "n2", 9, runningState)
	leaving.DeletionTimestamp = new(metav1.Now())
	pods := []corev1.Pod{agentPod("old", "n1", 1, runningState), agentPod("new", "n1", 2, runningState), leaving, agentPod("b", "n2", 1, runningState),
		agentPod("elsewhere", "n4", 1, runningState), agentPod("pending", "", 1, runningState)}
	var got []string
	for _, a := range matchAgents([]string{"n3", "n2", "n1"}, pods) {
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

func TestNotRunningReasonDescribesContainerState(t *testing.T) {
	waiting := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}}
	initializing := agentPod("p", "n", 1, corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "PodInitializing"}})
	initializing.Status.Phase = corev1.PodPending
	broken := initializing
	broken.Status.InitContainerStatuses = []corev1.ContainerStatus{{Name: "install-cni", State: waiting}}
	exited := agentPod("p", "n", 1, corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: 3}})
	for want, p := range map[string]corev1.Pod{"": agentPod("p", "n", 1, runningState),
		"container agent is waiting: ImagePullBackOff": agentPod("p", "n", 1, waiting), "is Pending": initializing,
		"container install-cni is waiting: ImagePullBackOff": broken, "container agent exited with code 3": exited} {
		if got := NotRunningReason(&p); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAgentStatusWithoutPodReportsError(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	client := &Client{Timeout: time.Second}
	if n := client.AgentStatus(ctx, Agent{Node: "n"}); n.Ready() || n.Error == "" {
		t.Errorf("got %+v, want an error", n)
	}
}
