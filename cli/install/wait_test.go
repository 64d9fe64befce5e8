package install

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/status"
)

func TestAwaitPausesLongerAfterQueryingMoreAgents(t *testing.T) {
	for agents, want := range map[int]time.Duration{3: 0, 1000: 20 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			start, checks := time.Now(), []status.PendingCheck{{Kind: status.AgentCheck, Node: "a"}}
			err := Installer{Out: io.Discard, StepTimeout: time.Minute}.await(t.Context(), func() (waitState, error) {
				state := waitState{checks: checks, queriedAgents: agents}
				checks = nil
				return state, nil
			})
			if got := time.Since(start).Truncate(time.Second); err != nil || got != want {
				t.Errorf("%d agents: got error %v after %s, want success after %s", agents, err, got, want)
			}
		})
	}
}

func TestUnreadyPodIsDescribedByWhatItsKubeletReports(t *testing.T) {
	inState := func(state corev1.ContainerState) corev1.PodStatus {
		return corev1.PodStatus{Phase: corev1.PodRunning, ContainerStatuses: []corev1.ContainerStatus{{Name: "agent", State: state}}}
	}
	for want, status := range map[string]corev1.PodStatus{
		"is not ready (Failed): Pod was rejected: no free ports": {Phase: corev1.PodFailed, Message: "Pod was rejected: no free ports"},
		"is not ready (Running)":                                 inState(corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}),
		"exited with code 137":                                   inState(corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: 137}}),
	} {
		if got := describeUnreadyPod(&corev1.Pod{Status: status}); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
