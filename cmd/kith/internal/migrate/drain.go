package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/nodepod"
	"github.com/kithnet/kith/cmd/kith/internal/output"
)

// podsToMove returns the pods on a node that use the pod network, except for the CLI's temporary pods.
func (m Migrator) podsToMove(ctx context.Context, node string) (pods []*corev1.Pod, err error) {
	err = m.Retry(ctx, func() error {
		pods = nil
		return m.EachPod(ctx, "spec.nodeName="+node, func(p *corev1.Pod) {
			if !p.Spec.HostNetwork && p.Labels[nodepod.Label] == "" {
				pods = append(pods, p.DeepCopy())
			}
		})
	})
	return pods, err
}

func namespacedPodName(p *corev1.Pod) string { return p.Namespace + "/" + p.Name }

// checkEvictable returns an error for static pods and, unless m.Force is set, for pods that no controller would
// recreate.
func (m Migrator) checkEvictable(pods []*corev1.Pod) (failed error) {
	for _, p := range pods {
		if _, static := p.Annotations[corev1.MirrorPodAnnotationKey]; static {
			failed = errors.Join(failed, fmt.Errorf("static pod %s uses the pod network: remove its manifest from node %s until that node is migrated", namespacedPodName(p), p.Spec.NodeName))
		} else if metav1.GetControllerOf(p) == nil && p.DeletionTimestamp == nil && !m.Force {
			failed = errors.Join(failed, fmt.Errorf("no controller would recreate pod %s: delete it, or pass --force", namespacedPodName(p)))
		}
	}
	return failed
}

// confirmPlan prints which pods will be evicted from each node, and asks for confirmation.
func (m Migrator) confirmPlan(ctx context.Context, nodes []corev1.Node) (failed error) {
	for i, n := range nodes {
		pods, err := m.podsToMove(ctx, n.Name)
		if err != nil {
			return err
		}
		failed = errors.Join(failed, m.checkEvictable(pods))
		var all, scratch []string
		for _, p := range pods {
			all = append(all, namespacedPodName(p))
			if slices.ContainsFunc(p.Spec.Volumes, func(v corev1.Volume) bool { return v.EmptyDir != nil }) {
				scratch = append(scratch, namespacedPodName(p))
			}
		}
		if len(all) == 0 {
			all = []string{"no pods"}
		}
		m.Printf("  %d. %s: evict %s", i+1, n.Name, output.Abbreviate(all))
		if len(scratch) > 0 {
			m.Printf("     These lose their emptyDir data: %s", output.Abbreviate(scratch))
		}
	}
	if len(nodes) == 0 {
		m.Printf("  none")
	}
	if failed != nil {
		return failed
	}
	return m.Confirm()
}

// drain calls remove for each pod that is currently on the node, and waits until those pods are deleted. Pods that are
// created on the node in the meantime are ignored.
func (m Migrator) drain(ctx context.Context, node string, remove func(context.Context, *corev1.Pod) error) error {
	pods, err := m.podsToMove(ctx, node)
	if err := errors.Join(err, m.checkEvictable(pods)); err != nil {
		return err
	}
	toRemove, reported := map[types.UID]bool{}, map[types.UID]bool{}
	for _, p := range pods {
		toRemove[p.UID] = true
	}
	return cluster.Poll(ctx, m.Wait, func() (waiting error) {
		pods, err := m.podsToMove(ctx, node)
		if err != nil {
			return cluster.Permanent(err)
		}
		for _, p := range slices.DeleteFunc(pods, func(p *corev1.Pod) bool { return !toRemove[p.UID] }) {
			var err error
			if p.DeletionTimestamp == nil {
				err = remove(ctx, p)
			}
			switch {
			case err == nil:
				waiting = cmp.Or(waiting, fmt.Errorf("pod %s is still terminating", namespacedPodName(p)))
				continue
			case apierrors.HasStatusCause(err, policyv1.DisruptionBudgetCause):
				if err = errors.New("its PodDisruptionBudget allows no eviction"); !reported[p.UID] {
					m.Printf("  waiting for pod %s: %v", namespacedPodName(p), err)
				}
				reported[p.UID] = true
			case apierrors.IsForbidden(err) && !apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause):
				return cluster.Permanent(err)
			}
			waiting = fmt.Errorf("evict pod %s: %w", namespacedPodName(p), err)
		}
		return waiting
	})
}

// evict evicts a pod, which respects PodDisruptionBudgets. It disables client-go's retries, which would sleep for the
// Retry-After period of a refused eviction and delay the eviction of other pods.
func (m Migrator) evict(ctx context.Context, p *corev1.Pod) error {
	eviction := &policyv1.Eviction{ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name}, DeleteOptions: metav1.NewPreconditionDeleteOptions(string(p.UID))}
	return m.API.PolicyV1().RESTClient().Post().AbsPath("/api/v1").Namespace(p.Namespace).Resource("pods").Name(p.Name).SubResource("eviction").
		MaxRetries(0).Body(eviction).Do(ctx).Error()
}

// deletePod deletes a pod directly, ignoring PodDisruptionBudgets. It is used for pods that have already lost their
// network: a budget that blocked their deletion would only prolong their outage.
func (m Migrator) deletePod(ctx context.Context, p *corev1.Pod) error {
	return m.API.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name, *metav1.NewPreconditionDeleteOptions(string(p.UID)))
}
