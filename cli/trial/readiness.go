package trial

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/kube/paging"
	"github.com/kithnet/kith/internal/task"
)

// watchPeriod is how long each watch of pods or nodes lasts. An open watch proves nothing, but one that the API server
// ends on time has delivered its events.
const watchPeriod = 3 * time.Second

// readiness is the state of one node or pod.
type readiness struct {
	name                            string // with the kind
	uid                             types.UID
	isReady, isUnready, terminating bool
}

// readinessOf returns a state that is neither ready nor unready for an object without a Ready condition, and for a pod
// that has finished its work.
func readinessOf(o runtime.Object) (r readiness) {
	m := o.(metav1.Object)
	r.uid, r.terminating = m.GetUID(), m.GetDeletionTimestamp() != nil
	var status corev1.ConditionStatus
	switch o := o.(type) {
	case *corev1.Node:
		r.name = "node " + o.Name
		for _, c := range o.Status.Conditions {
			if c.Type == corev1.NodeReady {
				status = c.Status
			}
		}
	case *corev1.Pod:
		r.name = "pod " + path.Join(o.Namespace, o.Name)
		for _, c := range o.Status.Conditions {
			if c.Type == corev1.PodReady && !isCompleting(o) {
				status = c.Status
			}
		}
	}
	r.isReady = status == corev1.ConditionTrue
	r.isUnready = status != "" && !r.isReady
	return r
}

// isCompleting reports whether a pod, such as a Job's, is unready because it has finished its work. The phase Succeeded
// would come too late, because the kubelet sets it only after it has stopped any sidecars.
func isCompleting(pod *corev1.Pod) bool {
	hasSucceeded := func(c corev1.ContainerStatus) bool {
		return c.State.Terminated != nil && c.State.Terminated.ExitCode == 0
	}
	isFailing := func(c corev1.ContainerStatus) bool { return !c.Ready && !hasSucceeded(c) }
	containers := pod.Status.ContainerStatuses
	mayComplete := pod.Spec.RestartPolicy != corev1.RestartPolicyAlways && pod.Status.Phase != corev1.PodFailed
	return mayComplete && slices.ContainsFunc(containers, hasSucceeded) && !slices.ContainsFunc(containers, isFailing)
}

// readinessWatch finds the objects of one resource that were ready before the trial, and become unready.
type readinessWatch struct {
	resource cluster.Resource
	client   paging.Resource[paging.List]
	timeout  time.Duration        // of each watch
	before   map[string]readiness // by name
	version  string               // of before
	listTime time.Duration        // how long it took to read before
}

// newReadinessWatches lists the resources, which are Nodes or pods, and returns a watch that starts from each list.
func newReadinessWatches(ctx context.Context, client *cluster.Client, resources []cluster.Resource) ([]*readinessWatch, error) {
	timeout := 2 * watchPeriod
	if client.Timeout > 0 { // client-go ends a watch after that time, and reports no error
		timeout = min(timeout, client.Timeout)
	}
	var all []*readinessWatch
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for _, r := range resources {
		w := &readinessWatch{resource: r, client: anyList[*corev1.PodList]{client.API.CoreV1().Pods(r.Namespace)}, timeout: timeout}
		if r == cluster.Nodes {
			w.client = anyList[*corev1.NodeList]{client.API.CoreV1().Nodes()}
		}
		all = append(all, w)
		group.Go(func() error { return w.readBefore(ctx) })
	}
	return all, group.Wait()
}

// anyList hides the list type of a typed client.
type anyList[L paging.List] struct{ paging.Resource[L] }

// List returns one page.
func (a anyList[L]) List(ctx context.Context, o metav1.ListOptions) (paging.List, error) {
	return a.Resource.List(ctx, o)
}

func (w *readinessWatch) readBefore(ctx context.Context) (err error) {
	w.before = map[string]readiness{}
	start := time.Now()
	w.version, err = w.list(ctx, func(r readiness) { w.before[r.name] = r })
	w.listTime = time.Since(start)
	return err
}

func (w *readinessWatch) list(ctx context.Context, visit func(readiness)) (version string, err error) {
	version, err = paging.Each(ctx, w.client, metav1.ListOptions{Limit: paging.PageSize}, func(o runtime.Object) error {
		visit(readinessOf(o))
		return nil
	})
	return version, cluster.RequestError("list", w.resource, err)
}

// check reports an object that was ready before the trial and is unready, unless it was terminating before. A pod that
// starts to terminate later does count, because nothing watches its replacement.
func (w *readinessWatch) check(now readiness, report func(string)) {
	before := w.before[now.name]
	wasTerminating := before.terminating && before.uid == now.uid // a StatefulSet reuses the names of its pods
	if before.isReady && now.isUnready && !wasTerminating {
		report(now.name + " is no longer ready")
	}
}

// checkAll lists and checks all objects. It returns the version of the list, or else reports the error and returns "".
func (w *readinessWatch) checkAll(ctx context.Context, report func(string)) string {
	version, err := w.list(ctx, func(r readiness) { w.check(r, report) })
	if err != nil {
		report(describeOutage(err))
	}
	return version
}

func describeOutage(err error) string {
	return fmt.Sprintf("the API server is not responding: %v", err)
}

// follow reports problems until ctx is done, and may repeat them. It lists the objects after each watch that is
// forbidden, broken or silent, at most once per watchPeriod.
func (w *readinessWatch) follow(ctx context.Context, report func(string)) {
	for version := w.version; ctx.Err() == nil; {
		end := time.Now().Add(watchPeriod)
		var isComplete bool
		if version, isComplete = w.checkChanges(ctx, version, report); !isComplete && ctx.Err() == nil {
			version = cmp.Or(w.checkAll(ctx, report), version)
			task.Sleep(ctx, time.Until(end))
			continue
		}
		// An API server that has lost etcd still serves watches from its cache, but no list of the current version.
		if _, err := w.client.List(ctx, metav1.ListOptions{Limit: 1}); err != nil {
			report(describeOutage(cluster.RequestError("list", w.resource, err)))
		}
	}
}

// checkChanges checks the changes after version for one watchPeriod. It returns the last version that it saw, and
// whether the API server ended the watch on time.
func (w *readinessWatch) checkChanges(ctx context.Context, version string, report func(string)) (last string, isComplete bool) {
	ctx, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	start := time.Now()
	events, err := w.client.Watch(ctx, metav1.ListOptions{ResourceVersion: version, AllowWatchBookmarks: true, TimeoutSeconds: new(int64(watchPeriod.Seconds()))})
	if err != nil {
		return version, false
	}
	defer events.Stop()
	for event := range events.ResultChan() {
		switch event.Type {
		case watch.Error:
			return version, false
		case watch.Added, watch.Modified:
			w.check(readinessOf(event.Object), report)
		}
		version = event.Object.(metav1.Object).GetResourceVersion()
	}
	elapsed := time.Since(start)
	return version, watchPeriod <= elapsed && elapsed < w.timeout
}

// lastRegressions lists all objects, and returns the problems that the lists show. Each list starts in time to end at
// confirmBy, because in a large cluster it can take longer than the policies have left after that. A list that ends
// early is repeated if another one fits. One that uses up half of the time for confirming is a problem.
func lastRegressions(ctx context.Context, watches []*readinessWatch, plan trialPlan) []string {
	ctx, cancel := context.WithDeadline(ctx, plan.confirmBy.Add(plan.firstExpiry.Sub(plan.confirmBy)/2))
	defer cancel()
	problems := make([][]string, len(watches))
	var group sync.WaitGroup
	for i, w := range watches {
		group.Go(func() {
			for listTime := w.listTime; len(problems[i]) == 0; {
				task.Sleep(ctx, time.Until(plan.confirmBy)-listTime)
				start := time.Now()
				w.checkAll(ctx, func(text string) { problems[i] = append(problems[i], text) })
				if listTime = time.Since(start); time.Until(plan.confirmBy) < max(listTime, watchPeriod) {
					return
				}
			}
		})
	}
	group.Wait()
	return slices.Concat(problems...)
}
