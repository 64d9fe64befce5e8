package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/internal/agentapi"
)

// slowSource is a statusSource whose two channels respond after a delay.
type slowSource struct {
	execDelay, leaseDelay time.Duration
	execErr               error
	published             publication
}

func (s slowSource) RunOnAgent(ctx context.Context, _ Agent, _ any, _ ...string) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(s.execDelay):
		return s.execErr
	}
}

func (s slowSource) requestPublication(ctx context.Context, _ Agent) publication {
	select {
	case <-ctx.Done():
		return publication{err: ctx.Err()}
	case <-time.After(s.leaseDelay):
		return s.published
	}
}

func runningAgent() Agent {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "kith-a", UID: "uid-a"}}
	pod.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: AgentContainer, State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}
	return Agent{Node: "n1", Pod: pod}
}

func TestPublicationReplacesExecThatFailsOrHangs(t *testing.T) {
	const s = time.Second
	failed := errors.New("failed")
	connected := publication{report: &agentapi.Report{Summary: &agentapi.Summary{Members: 2, Confirmed: 1}}}
	isolated := publication{report: &agentapi.Report{Summary: &agentapi.Summary{Members: 2}}}
	dead, crashed := runningAgent(), runningAgent()
	dead.Object = &corev1.Node{Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionUnknown}}}}
	crashed.Pod.Status.ContainerStatuses[0].State.Running = nil
	for _, tt := range []struct {
		name   string
		agent  Agent
		detail ReportDetail
		source slowSource
		want   string
	}{
		{"exec works", runningAgent(), Automatic, slowSource{s, 0, nil, connected}, "exec after 1s"},
		{"exec fails", runningAgent(), Full, slowSource{0, s, failed, connected}, "published after 1s"},
		{"exec hangs", runningAgent(), Summarized, slowSource{60 * s, s, failed, connected}, "published after 3s"},
		{"full report is slow", runningAgent(), Full, slowSource{8 * s, s, nil, connected}, "exec after 8s"},
		{"full report of an isolated node", runningAgent(), Full, slowSource{60 * s, s, failed, isolated}, "published after 3s"},
		{"older agent is slow", runningAgent(), Summarized, slowSource{8 * s, 0, nil, publication{err: failed}}, "exec after 8s"},
		{"possibly outdated", runningAgent(), Summarized, slowSource{0, 0, failed, publication{connected.report, failed}}, "unknown after 0s"},
		{"dead node", dead, Full, slowSource{60 * s, 60 * s, failed, connected}, "unknown after 3s"},
		{"crashed agent", crashed, Summarized, slowSource{0, 0, failed, connected}, "unknown after 0s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			n, origin := queryWithFallback(t.Context(), tt.source, tt.agent, tt.detail), "exec"
			switch {
			case n.Report == nil && n.Error != "":
				origin = "unknown"
			case n.Published && n.Error == "" && n.ExecError != "":
				origin = "published"
			}
			if got := fmt.Sprint(origin, " after ", time.Since(start)); got != tt.want {
				t.Errorf("%s: got %s (%+v), want %s", tt.name, got, n, tt.want)
			}
		})
	}
}

func TestLeaseMustBeFromCurrentPodAndAboutItsNode(t *testing.T) {
	for _, tt := range []struct{ owner, node, want string }{{"uid-a", "n1", ""}, {"uid-b", "n1", "another pod"}, {"uid-a", "n2", `about node "n2"`}} {
		text, err := agentapi.Report{Node: tt.node}.Publication()
		if err != nil {
			t.Fatal(err)
		}
		_, err = parseLease(&coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{
			Annotations: map[string]string{agentapi.StatusAnnotation: text}, OwnerReferences: []metav1.OwnerReference{{UID: types.UID(tt.owner)}},
		}}, runningAgent())
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: got the error %v", tt, err)
		}
	}
}
