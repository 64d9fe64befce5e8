package connectivity

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/apimachinery/pkg/util/wait"
)

const (
	// testNamespaceLabel marks the namespaces that this command creates. It never deletes any other namespace.
	testNamespaceLabel = "kith.network/test"
	// heartbeatAnnotation is updated periodically while a test runs.
	heartbeatAnnotation = "kith.network/last-sign"
	// heartbeatInterval is the interval between updates of heartbeatAnnotation. A test namespace that has not been
	// updated for abandonedAfter is considered left over from a killed run.
	heartbeatInterval = 10 * time.Second
	abandonedAfter    = 4 * heartbeatInterval
	// createTimeout limits the request that creates the test namespace. deleteTimeout limits the wait for the test pods
	// to terminate.
	createTimeout = 10 * time.Second
	deleteTimeout = time.Minute
)

// createNamespace creates a new test namespace with a random name.
func (c Cluster) createNamespace(ctx context.Context) (*corev1.Namespace, error) {
	n := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		Name: "kith-test-" + rand.String(5),
		Labels: map[string]string{
			testNamespaceLabel: "true",
			// The privileged Pod Security level is needed only because the pods use hostPorts. They have no other
			// privileges.
			"pod-security.kubernetes.io/enforce": "privileged",
		},
	}}
	// Do not cancel this request: an interrupted one could still create the namespace, and it would then be leaked.
	uncancelable, cancel := context.WithTimeout(context.WithoutCancel(ctx), createTimeout)
	defer cancel()
	created, err := c.Core.Namespaces().Create(uncancelable, n, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("create namespace %s: %w", n.Name, err)
	}
	return created, nil
}

// keepAlive updates the namespace's heartbeat annotation until ctx is done.
func (c Cluster) keepAlive(ctx context.Context, namespace string) {
	for tick := time.Tick(heartbeatInterval); ; {
		select {
		case <-ctx.Done():
			return
		case now := <-tick:
			patch := fmt.Sprintf(`{"metadata":{"annotations":{%q:%q}}}`, heartbeatAnnotation, now.Format(time.RFC3339))
			// If updates fail, another run may delete this namespace as abandoned. There is no way to prevent that.
			_, _ = c.Core.Namespaces().Patch(ctx, namespace, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
		}
	}
}

// deleteAbandonedNamespaces deletes the namespaces left over from killed runs, and returns their names. It uses the
// creation time of this run's namespace, own, as the current time, so that the local clock does not matter.
func (c Cluster) deleteAbandonedNamespaces(ctx context.Context, own *corev1.Namespace) ([]string, error) {
	all, err := c.Core.Namespaces().List(ctx, metav1.ListOptions{LabelSelector: testNamespaceLabel})
	if err != nil {
		return nil, fmt.Errorf("list namespaces: %w", err)
	}
	var removed []string
	for _, n := range all.Items {
		if n.Name == own.Name || n.DeletionTimestamp != nil || own.CreationTimestamp.Sub(lastHeartbeat(n)) < abandonedAfter {
			continue
		}
		if err := c.deleteNamespace(ctx, n.Name, n.UID); err != nil {
			return removed, err
		}
		removed = append(removed, n.Name)
	}
	return removed, nil
}

// lastHeartbeat returns the time at which the API server last recorded a change to the namespace.
func lastHeartbeat(n corev1.Namespace) time.Time {
	last := n.CreationTimestamp.Time
	for _, f := range n.ManagedFields {
		if f.Time != nil && f.Time.After(last) {
			last = f.Time.Time
		}
	}
	return last
}

func (c Cluster) deleteNamespace(ctx context.Context, name string, uid types.UID) error {
	err := c.Core.Namespaces().Delete(ctx, name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &uid}})
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete namespace %s: %w", name, err)
	}
	return nil
}

// Remove deletes the test namespace and waits until its pods have terminated. The empty namespace may still exist
// briefly afterward. An error explains how to delete what is left.
func (t *Test) Remove(ctx context.Context) error {
	name := t.topology.Namespace
	t.stopHeartbeat()
	pods := t.cluster.Core.Pods(name)
	err := t.cluster.deleteNamespace(ctx, name, t.uid)
	if err == nil {
		// Delete the pods directly. Deleting the namespace would also delete them, but more slowly, because other
		// resources go first.
		err = pods.DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{})
	}
	if err == nil {
		err = wait.PollUntilContextTimeout(ctx, 200*time.Millisecond, deleteTimeout, true, func(ctx context.Context) (bool, error) {
			left, err := pods.List(ctx, metav1.ListOptions{})
			return err == nil && len(left.Items) == 0, nil
		})
	}
	if err != nil {
		return fmt.Errorf("test pods may remain (run kubectl delete namespace %s): %w", name, err)
	}
	return nil
}
