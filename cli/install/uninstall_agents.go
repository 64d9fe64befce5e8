package install

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
)

// pendingNodesError names the nodes that a command is still waiting for, and the reason.
type pendingNodesError struct {
	nodes  []string
	reason string
}

func (e pendingNodesError) Error() string { return output.Abbreviate(e.nodes) + ": " + e.reason }

// pollAndReport is like cluster.Poll, but prints the reason of a long wait.
func (i Installer) pollAndReport(ctx context.Context, timeout time.Duration, try func() error) error {
	progress := output.NewProgress(i.Out, timeout)
	return cluster.Poll(ctx, timeout, func() error {
		err := try()
		if pending, ok := errors.AsType[pendingNodesError](err); ok {
			progress.Waiting(pending.Error())
		} else if err != nil {
			progress.Waiting("the API server: " + err.Error())
		}
		return err
	})
}

// deleteDaemonSets deletes the named DaemonSets and waits until their pods are deleted, except on unreachable nodes.
func (i Installer) deleteDaemonSets(ctx context.Context, names ...string) error {
	for _, name := range names {
		err := i.Retry(ctx, func() error {
			return ignoreNotFound(i.API.AppsV1().DaemonSets(Namespace).Delete(ctx, name, metav1.DeleteOptions{}))
		})
		if err != nil {
			return fmt.Errorf("delete DaemonSet %s/%s: %w", Namespace, name, err)
		}
	}
	return i.WaitPodsDeleted(ctx, "", names...)
}

// WaitPodsDeleted waits until the named DaemonSets have no pods on node. If node is "", it waits for all nodes that are
// reachable. A node that has just died delays that until the control plane notices, usually within a minute.
func (i Installer) WaitPodsDeleted(ctx context.Context, node string, names ...string) error {
	return i.pollAndReport(ctx, i.StepTimeout, func() error {
		reachable, err := i.nodesWithPods(ctx, names)
		if err != nil {
			return cluster.PermanentIfRejected(err)
		}
		maps.DeleteFunc(reachable, func(name string, isReachable bool) bool { return name != node && (node != "" || !isReachable) })
		if len(reachable) > 0 {
			return pendingNodesError{slices.Sorted(maps.Keys(reachable)), "the kubelet has not stopped Kith's pods"}
		}
		return nil
	})
}

// nodesWithPods maps each node that has a pod of the named DaemonSets to whether the node is reachable.
func (i Installer) nodesWithPods(ctx context.Context, names []string) (map[string]bool, error) {
	pods, err := i.KithPods(ctx, "app.kubernetes.io/name in ("+strings.Join(names, ",")+")")
	if err != nil || len(pods) == 0 {
		return nil, err
	}
	hasPod := map[string]bool{}
	for _, p := range pods {
		hasPod[p.Spec.NodeName] = true
	}
	nodes, err := i.AllNodes(ctx)
	reachable := map[string]bool{}
	for _, n := range nodes {
		if hasPod[n.Name] {
			reachable[n.Name] = !cluster.NodeUnreachable(&n)
		}
	}
	return reachable, err
}

// stopAgents deletes the named DaemonSets. It returns the nodes on which their pods have not stopped, with the reason.
func (i Installer) stopAgents(ctx context.Context, names ...string) (unfinishedNodes, error) {
	err := i.deleteDaemonSets(ctx, names...)
	if _, timedOut := errors.AsType[pendingNodesError](err); err != nil && !timedOut {
		return nil, err
	}
	var reachable map[string]bool
	if err := i.Retry(ctx, func() (err error) { reachable, err = i.nodesWithPods(ctx, names); return err }); err != nil {
		return nil, err
	}
	unfinished := unfinishedNodes{}
	for name, isReachable := range reachable {
		if unfinished[name] = reasonUnreachable; isReachable {
			unfinished[name] = fmt.Sprintf("the kubelet has not stopped Kith's pods within %s", i.StepTimeout)
		}
	}
	return unfinished, nil
}

const reasonUnreachable = "the node is unreachable"

// unfinishedNodes maps the nodes on which a command could not finish to the reason.
type unfinishedNodes map[string]string

// String returns one indented line for each reason.
func (u unfinishedNodes) String() string {
	byReason := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(u)) {
		byReason[u[name]] = append(byReason[u[name]], name)
	}
	var lines []string
	for reason, names := range byReason {
		lines = append(lines, "  "+strings.Join(names, ", ")+": "+reason)
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
