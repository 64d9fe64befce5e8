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
	// ownLabel marks the namespaces of this command: no other is ever removed.
	ownLabel = "kith.network/test"
	// signAnnotation changes while a test runs.
	signAnnotation = "kith.network/last-sign"
	// signEvery is how often, and forgotten how long after the last change nobody runs the test any more.
	signEvery = 10 * time.Second
	forgotten = 4 * signEvery
	// makeLimit is how long the request for the namespace may take, and removeLimit how long pods may take to end.
	makeLimit   = 10 * time.Second
	removeLimit = time.Minute
)

// makeNamespace makes a namespace that did not exist.
func (c Cluster) makeNamespace(ctx context.Context) (*corev1.Namespace, error) {
	n := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		Name: "kith-test-" + rand.String(5),
		Labels: map[string]string{
			ownLabel: "true",
			// Only because of the host ports: the pods have no other rights.
			"pod-security.kubernetes.io/enforce": "privileged",
		},
	}}
	// An interrupted request may have made it all the same, and nobody would know.
	whole, cancel := context.WithTimeout(context.WithoutCancel(ctx), makeLimit)
	defer cancel()
	made, err := c.Core.Namespaces().Create(whole, n, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("create namespace %s: %w", n.Name, err)
	}
	return made, nil
}

// keepAlive gives a sign until the context ends.
func (c Cluster) keepAlive(ctx context.Context, namespace string) {
	for tick := time.Tick(signEvery); ; {
		select {
		case <-ctx.Done():
			return
		case now := <-tick:
			patch := fmt.Sprintf(`{"metadata":{"annotations":{%q:%q}}}`, signAnnotation, now.Format(time.RFC3339))
			// Without a sign another test may take this one for forgotten: nothing that this one could do about it.
			_, _ = c.Core.Namespaces().Patch(ctx, namespace, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
		}
	}
}

// removeForgotten removes the namespaces of tests that were killed, and returns their names. The clock is the API server's, which made
// our own namespace just now.
func (c Cluster) removeForgotten(ctx context.Context, own *corev1.Namespace) ([]string, error) {
	all, err := c.Core.Namespaces().List(ctx, metav1.ListOptions{LabelSelector: ownLabel})
	if err != nil {
		return nil, fmt.Errorf("list namespaces: %w", err)
	}
	var removed []string
	for _, n := range all.Items {
		if n.Name == own.Name || n.DeletionTimestamp != nil || own.CreationTimestamp.Sub(lastSign(n)) < forgotten {
			continue
		}
		if err := c.delete(ctx, n.Name, n.UID); err != nil {
			return removed, err
		}
		removed = append(removed, n.Name)
	}
	return removed, nil
}

// lastSign is when the API server last took a change.
func lastSign(n corev1.Namespace) time.Time {
	last := n.CreationTimestamp.Time
	for _, f := range n.ManagedFields {
		if f.Time != nil && f.Time.After(last) {
			last = f.Time.Time
		}
	}
	return last
}

func (c Cluster) delete(ctx context.Context, name string, uid types.UID) error {
	err := c.Core.Namespaces().Delete(ctx, name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &uid}})
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete namespace %s: %w", name, err)
	}
	return nil
}

// Remove removes all that the test has made. When it returns without an error, the pods have ended, and the API server is about to forget
// the empty namespace. An error says what is left, and how to remove it.
func (t *Test) Remove(ctx context.Context) error {
	name := t.place.Namespace
	t.silence()
	pods := t.cluster.Core.Pods(name)
	err := t.cluster.delete(ctx, name, t.uid)
	if err == nil {
		// The namespace takes its pods with it, but begins with other things.
		err = pods.DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{})
	}
	if err == nil {
		err = wait.PollUntilContextTimeout(ctx, 200*time.Millisecond, removeLimit, true, func(ctx context.Context) (bool, error) {
			left, err := pods.List(ctx, metav1.ListOptions{})
			return err == nil && len(left.Items) == 0, nil
		})
	}
	if err != nil {
		return fmt.Errorf("test pods may remain (run kubectl delete namespace %s): %w", name, err)
	}
	return nil
}
