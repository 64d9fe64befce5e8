package migrate

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/task"
)

// nodeCheckInterval is how often whileReachable reads the Node.
const nodeCheckInterval = 2 * time.Second

// waitUntil polls like cluster.Poll, and prints the reason for a long wait.
func (m Migrator) waitUntil(ctx context.Context, check func() error) error {
	progress := output.NewProgress(m.Out, m.StepTimeout)
	return cluster.Poll(ctx, m.StepTimeout, func() error {
		err := check()
		if err != nil && ctx.Err() == nil {
			progress.Waiting("this step: " + err.Error())
		}
		return err
	})
}

// whileReachable calls run, and cancels its context if the node becomes unreachable or its Node is deleted.
func (m Migrator) whileReachable(ctx context.Context, node string, run func(context.Context) error) error {
	watched, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for task.Sleep(watched, nodeCheckInterval) {
			// Ignore other errors: the requests of run report an outage of the API server.
			if n, err := m.API.CoreV1().Nodes().Get(watched, node, metav1.GetOptions{}); apierrors.IsNotFound(err) {
				cancel(errors.New("its Node has been deleted"))
			} else if err == nil && cluster.NodeUnreachable(n) {
				cancel(unreachableError([]corev1.Node{*n}))
			}
		}
	}()
	err := run(watched)
	if err != nil && ctx.Err() == nil && watched.Err() != nil {
		return context.Cause(watched)
	}
	return err
}

// splitUnreachable separates the nodes whose kubelet has stopped posting its status from the others.
func splitUnreachable(nodes []corev1.Node) (reachable, unreachable []corev1.Node) {
	for _, n := range nodes {
		if cluster.NodeUnreachable(&n) {
			unreachable = append(unreachable, n)
		} else {
			reachable = append(reachable, n)
		}
	}
	return reachable, unreachable
}

// unreachableError names the given unreachable nodes and the remedy. There must be at least one.
func unreachableError(nodes []corev1.Node) error {
	names := nodeNames(nodes)
	if len(names) == 1 {
		return fmt.Errorf("node %[1]s is unreachable: start it and its kubelet, or remove it for good with kubectl delete node %[1]s", names[0])
	}
	return fmt.Errorf("nodes %s are unreachable: start them and their kubelets, or remove them for good with kubectl delete node %s",
		output.Abbreviate(names), strings.Join(names, " "))
}
