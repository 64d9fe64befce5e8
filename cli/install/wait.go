package install

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/task"
)

// minSettleTime is the least time that ready agents get to set up their tunnels and start a pod.
const minSettleTime = 90 * time.Second

// waitState is what a wait is still waiting for.
type waitState struct {
	checks []status.PendingCheck
	// problems are the errors of kith status, which may explain the pending checks.
	problems []status.Problem
	// queriedAgents is the number of agents that the poll asked for a report.
	queriedAgents int
}

// settleTime is the timeout of waits that involve neither an image pull nor an agent's start. It is shorter than the
// general timeout, because a node that the change has broken stays broken during the wait.
func (i Installer) settleTime() time.Duration {
	return min(i.StepTimeout, max(minSettleTime, i.StepTimeout/4))
}

// await polls until no check is pending. Its timeout restarts whenever fewer are pending than ever before.
func (i Installer) await(ctx context.Context, poll func() (waitState, error)) error {
	progress, progressed, fewest := output.NewProgress(i.Out, i.settleTime()), time.Now(), math.MaxInt
	return cluster.Poll(ctx, math.MaxInt64/2, func() error {
		state, err := poll()
		timeout, lines := i.StepTimeout, status.DescribePending(state.checks)
		switch {
		case cluster.IsPermanent(cluster.PermanentIfRejected(err)):
			return cluster.PermanentIfRejected(err)
		case err != nil:
			lines = []string{err.Error()}
		case len(state.checks) == 0:
			return nil
		case len(state.checks) < fewest:
			progressed, fewest = time.Now(), len(state.checks)
		case slices.ContainsFunc(state.checks, func(check status.PendingCheck) bool { return check.Kind == status.AgentCheck }):
		default:
			timeout = i.settleTime()
		}
		if time.Since(progressed) > timeout {
			var text strings.Builder
			fmt.Fprintf(&text, "timed out after %s without progress:\n  %s\n", timeout, strings.Join(lines, "\n  "))
			if j := slices.IndexFunc(state.checks, func(check status.PendingCheck) bool { return check.Advice != "" }); j >= 0 {
				fmt.Fprintln(&text, state.checks[j].Advice)
			}
			status.PrintProblems(&text, state.problems)
			return cluster.Permanent(errors.New(strings.TrimSpace(text.String())))
		}
		progress.Waiting(lines...)
		task.Sleep(ctx, cluster.QueryPause(state.queriedAgents))
		return errors.New("pending")
	})
}

// describeUnreadyPod explains why a pod of one of Kith's DaemonSets is not ready.
func describeUnreadyPod(pod *corev1.Pod) string {
	for _, c := range slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses) {
		if exit := c.LastTerminationState.Terminated; exit != nil && exit.ExitCode != 0 && !c.Ready {
			return fmt.Sprintf("container %s of pod %s exited with code %d; see kubectl -n %s logs --previous %s -c %s",
				c.Name, pod.Name, exit.ExitCode, pod.Namespace, pod.Name, c.Name)
		}
		if w := c.State.Waiting; w != nil && w.Message != "" {
			return fmt.Sprintf("container %s is waiting: %s: %s", c.Name, w.Reason, phrase.OneLine(w.Message))
		}
		if exit := c.State.Terminated; exit != nil && exit.ExitCode != 0 && pod.Status.Message == "" {
			return fmt.Sprintf("container %s of pod %s exited with code %d", c.Name, pod.Name, exit.ExitCode)
		}
	}
	// The kubelet sets a message if it rejects or evicts the pod.
	return strings.TrimSuffix(fmt.Sprintf("the pod of DaemonSet %s is not ready (%s): %s", pod.Labels[nameLabel], pod.Status.Phase, phrase.OneLine(pod.Status.Message)), ": ")
}

// hasFailed reports whether one of a pod's containers has crashed or cannot be created.
func hasFailed(pod *corev1.Pod) bool {
	return slices.ContainsFunc(slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses), func(c corev1.ContainerStatus) bool {
		return c.RestartCount > 0 || c.State.Waiting != nil && c.State.Waiting.Message != ""
	})
}
