package bootrules

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/internal/task"
)

const (
	// installationName names the agents' DaemonSet.
	installationName = "kith"
	// successorTimeout limits the duration of removeIfAbandoned. It fits in the pod's grace period of five seconds.
	successorTimeout = 3 * time.Second
)

// RunAndRemoveOnUninstall is like Run. Before it returns, it removes the rules if the API server has shown that no
// later agent will maintain them, as after an uninstallation with any tool. A successor with bootProtection off
// removes the rules itself.
func (r *Reconciler) RunAndRemoveOnUninstall(ctx context.Context, client kubernetes.Interface, pod types.NamespacedName) error {
	if !r.Enabled || pod.Name == "" {
		return r.Run(ctx)
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	untilReturn, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	i := &installation{client: client, pod: pod}
	watching.Go(func() { i.watchDaemonSet(untilReturn) })
	err := r.Run(ctx)
	return errors.Join(err, r.removeIfAbandoned(untilReturn, i))
}

func (r *Reconciler) removeIfAbandoned(ctx context.Context, i *installation) error {
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	path := filepath.Join(r.Dir, rulesFile)
	abandoned, err := i.isAbandoned(ctx)
	if apierrors.IsUnauthorized(err) || apierrors.IsForbidden(err) {
		// This may be an uninstallation whose event is late, but also a rotation of the token's signing key.
		i.awaitDeletion(ctx)
	}
	switch {
	case err == nil && !abandoned:
		return nil
	case err != nil && !i.deleted.Load():
		r.Log.Warn("keeping the rules for the next boot; if Kith was uninstalled, run kith uninstall --cleanup", "file", path, "error", err)
		return nil
	}
	r.Log.Info("removing the rules for the next boot, because Kith is being uninstalled")
	return updateFile(path, "")
}

// installation finds out whether the agent in a pod will have a successor.
type installation struct {
	client  kubernetes.Interface
	pod     types.NamespacedName
	deleted atomic.Bool // the last event showed that the DaemonSet is being deleted with its pods
	changed task.Signal
}

// watchDaemonSet keeps i.deleted current until ctx is canceled. Helm and kubectl delete the agents' ServiceAccount and
// roles together with the DaemonSet, so a stopping agent's requests are denied. An open watch still delivers the
// deletion, because the API server authorizes a watch only when it starts.
func (i *installation) watchDaemonSet(ctx context.Context) {
	backoff := task.Backoff{Initial: time.Second, Max: time.Minute}
	options := metav1.ListOptions{FieldSelector: "metadata.name=" + installationName}
	for ctx.Err() == nil {
		started := time.Now()
		earliest := time.After(backoff.Next()) // a watch that has lasted is replaced at once
		if events, err := i.client.AppsV1().DaemonSets(i.pod.Namespace).Watch(ctx, options); err == nil {
			i.follow(ctx, events)
		}
		if time.Since(started) > backoff.Max {
			backoff.Reset()
		}
		select {
		case <-ctx.Done():
		case <-earliest:
		}
	}
}

func (i *installation) follow(ctx context.Context, events watch.Interface) {
	defer events.Stop()
	orphaned := false // kubectl delete --cascade=orphan keeps the agents, usually for a new DaemonSet
	for {
		select {
		case <-ctx.Done():
			return
		case event := <-events.ResultChan():
			daemonSet, ok := event.Object.(*appsv1.DaemonSet)
			if !ok {
				return // the watch has ended or failed
			}
			deleted := event.Type == watch.Deleted || daemonSet.DeletionTimestamp != nil
			if !deleted {
				orphaned = false
			} else if slices.Contains(daemonSet.Finalizers, metav1.FinalizerOrphanDependents) {
				orphaned = true
			}
			i.deleted.Store(deleted && !orphaned)
			i.changed.Notify()
		}
	}
}

// awaitDeletion blocks until i.deleted is true, or ctx is canceled.
func (i *installation) awaitDeletion(ctx context.Context) {
	changed := i.changed.Subscribe()
	for !i.deleted.Load() && ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

// isAbandoned asks the API server whether the pod is being deleted without a successor.
func (i *installation) isAbandoned(ctx context.Context) (bool, error) {
	namespace := i.pod.Namespace
	// The request is a list, because the agent's role does not allow it to get a pod.
	pods, err := i.client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + i.pod.Name})
	if err != nil {
		return false, err
	}
	if len(pods.Items) > 0 && pods.Items[0].DeletionTimestamp == nil {
		return false, nil // a shutdown of the node also stops the agent
	}
	daemonSet, err := i.client.AppsV1().DaemonSets(namespace).Get(ctx, installationName, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err) && !apierrors.IsUnexpectedServerError(err): // a proxy's 404 proves nothing
		return true, nil
	case err != nil:
		return false, err
	}
	return daemonSet.DeletionTimestamp != nil, nil
}
