package nodepod

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// stopTimeout is how long DeletePods waits for a kubelet to stop a pod, before it deletes the pod without the kubelet.
const stopTimeout = time.Minute

// DeletePods deletes all temporary pods and waits until they are gone, even if ctx is canceled. It does not wait for
// the kubelet of an unreachable node, which stops the pod when it returns.
func (r *Runner) DeletePods(ctx context.Context) error {
	ctx, start := context.WithoutCancel(ctx), time.Now()
	err := cluster.Poll(ctx, stopTimeout+time.Minute, func() error {
		left, err := r.client.API.CoreV1().Pods(r.namespace).List(ctx, metav1.ListOptions{LabelSelector: Label})
		if err != nil || len(left.Items) == 0 {
			return cluster.PermanentIfRejected(err)
		}
		var group errgroup.Group
		group.SetLimit(cluster.Concurrency)
		for i := range left.Items {
			pod := &left.Items[i]
			r.progress.waiting(pod.Spec.NodeName, start, errors.New("a temporary pod has not stopped"))
			group.Go(func() error { return r.deletePod(ctx, pod, start) })
		}
		if err := group.Wait(); err != nil {
			return cluster.PermanentIfRejected(err)
		}
		return fmt.Errorf("pod %s on node %s has not stopped", left.Items[0].Name, left.Items[0].Spec.NodeName)
	})
	if err != nil {
		return fmt.Errorf("delete the temporary pods (kubectl -n %s delete pods -l %s): %w", r.namespace, Label, err)
	}
	return nil
}

// deletePod deletes a pod gracefully, so that the pod remains until the kubelet has stopped it. It deletes the pod at
// once if the pod never started, or if the kubelet is unreachable or too slow. since is the time of the first request.
func (r *Runner) deletePod(ctx context.Context, pod *corev1.Pod, since time.Time) error {
	options := metav1.DeleteOptions{}
	terminating := pod.DeletionTimestamp != nil
	if pod.Status.StartTime == nil || terminating && (time.Since(since) > stopTimeout || r.checkReachable(ctx, pod.Spec.NodeName) != nil) {
		options.GracePeriodSeconds = new(int64(0))
	} else if terminating {
		return nil
	}
	if err := r.client.API.CoreV1().Pods(r.namespace).Delete(ctx, pod.Name, options); !apierrors.IsNotFound(err) {
		return err
	}
	return nil
}
