package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/nodepod"
)

// unmountDelay is how long a pod with volumes may outlast its grace period before the drain assumes that its CSI node
// plugin is missing.
const unmountDelay = 10 * time.Second

// podsToMove returns the pods on a node that use the pod network, except for the CLI's temporary pods.
func (m Migrator) podsToMove(ctx context.Context, node string) (pods []*corev1.Pod, err error) {
	err = m.Retry(ctx, func() error {
		pods = nil
		return cluster.EachItem(ctx, m.API.CoreV1().Pods("").List, metav1.ListOptions{FieldSelector: "spec.nodeName=" + node}, func(p *corev1.Pod) error {
			if !p.Spec.HostNetwork && p.Labels[nodepod.Label] == "" && !isFinished(p) {
				pods = append(pods, p.DeepCopy())
			}
			return nil
		})
	})
	return pods, cluster.RequestError("list", cluster.Pods, err)
}

// isFinished reports whether the kubelet has no more work to do for a pod. A pod that is being deleted reaches its
// final phase before its volumes are unmounted. The kubelet then sets its grace period to zero, and only finalizers
// can keep the object.
func isFinished(p *corev1.Pod) bool {
	grace := p.DeletionGracePeriodSeconds
	return (p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed) && (grace == nil || *grace == 0)
}

func isDaemonSetPod(p *corev1.Pod) bool {
	owner := metav1.GetControllerOf(p)
	return owner != nil && owner.Kind == "DaemonSet"
}

// mayUseCSI reports whether a pod has a volume that a CSI node plugin may have to unmount.
func mayUseCSI(p *corev1.Pod) bool {
	return slices.ContainsFunc(p.Spec.Volumes, func(v corev1.Volume) bool {
		return v.PersistentVolumeClaim != nil || v.Ephemeral != nil || v.CSI != nil
	})
}

// drainPhases splits pods into groups, each of which must be gone before the next is removed. DaemonSets run the
// services that other pods need until they have terminated, above all CSI node plugins. A DaemonSet pod with a volume
// needs such a plugin itself.
func drainPhases(pods []*corev1.Pod) (phases [3][]*corev1.Pod) {
	for _, p := range pods {
		switch {
		case !isDaemonSetPod(p):
			phases[0] = append(phases[0], p)
		case mayUseCSI(p):
			phases[1] = append(phases[1], p)
		default:
			phases[2] = append(phases[2], p)
		}
	}
	return phases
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
	nodes, unreachable := splitUnreachable(nodes)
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
	if len(unreachable) > 0 {
		m.Printf("These nodes are unreachable, and will be skipped: %s", output.Abbreviate(nodeNames(unreachable)))
	}
	if failed != nil {
		return failed
	}
	return m.Confirm()
}

// podRemover evicts or deletes a pod.
type podRemover func(context.Context, *corev1.Pod) error

// drain removes the pods from a cordoned node in the order of drainPhases, and waits until they are deleted. A pod that
// is created on the node after its phase has started is ignored.
func (m Migrator) drain(ctx context.Context, node string, remove podRemover) error {
	for phase := range drainPhases(nil) {
		pods, err := m.podsToMove(ctx, node)
		if err := errors.Join(err, m.checkEvictable(pods)); err != nil {
			return err
		}
		if err := m.removePods(ctx, node, drainPhases(pods)[phase], remove); err != nil {
			return err
		}
	}
	return nil
}

// removePods calls remove for the given pods of a node, and waits until they are deleted.
//
// A pod cannot terminate if its CSI node plugin is gone, for example after an interrupted drain. If
// one seems to be stuck in this way, removePods weakens the node's taint until it returns, so that DaemonSets recreate
// their pods. The cordon still keeps other pods away.
func (m Migrator) removePods(ctx context.Context, node string, pods []*corev1.Pod, remove podRemover) error {
	if len(pods) == 0 {
		return nil
	}
	selected, reported, taintWeakened := map[types.UID]bool{}, map[types.UID]bool{}, false
	for _, p := range pods {
		selected[p.UID] = true
	}
	err := m.waitUntil(ctx, func() error {
		left, err := m.podsToMove(ctx, node)
		if err != nil {
			return cluster.Permanent(err)
		}
		left = slices.DeleteFunc(left, func(p *corev1.Pod) bool { return !selected[p.UID] })
		if i := slices.IndexFunc(left, seemsStuckUnmounting); i >= 0 && !taintWeakened {
			m.Printf("  pod %s may be waiting for its CSI node plugin: letting DaemonSet pods return until it is gone", namespacedPodName(left[i]))
			if err := m.cordonNode(ctx, node, corev1.TaintEffectPreferNoSchedule); err != nil {
				return cluster.Permanent(err)
			}
			taintWeakened = true
		}
		return m.requestRemoval(ctx, left, remove, reported)
	})
	if err == nil && taintWeakened {
		err = m.cordonNode(ctx, node, corev1.TaintEffectNoSchedule)
	}
	return err
}

func seemsStuckUnmounting(p *corev1.Pod) bool {
	// DeletionTimestamp is the end of the grace period.
	return mayUseCSI(p) && p.DeletionTimestamp != nil && time.Since(p.DeletionTimestamp.Time) > unmountDelay
}

// requestRemoval calls remove for each pod that is not terminating yet. Unless there are no pods, it returns what the
// drain is waiting for. reported records the pods whose PodDisruptionBudget has been printed.
func (m Migrator) requestRemoval(ctx context.Context, pods []*corev1.Pod, remove podRemover, reported map[types.UID]bool) (waiting error) {
	for _, p := range pods {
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
