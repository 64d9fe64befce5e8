package bootrules

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/cni/bootload"
)

func TestStoppingAgentRemovesRulesOnlyOnEvidence(t *testing.T) {
	meta := metav1.ObjectMeta{Namespace: "kith-system", Name: installationName}
	pod, daemonSet := &corev1.Pod{ObjectMeta: meta}, &appsv1.DaemonSet{ObjectMeta: meta}
	terminating := daemonSet.DeepCopy()
	terminating.DeletionTimestamp = new(metav1.Now())
	orphaning := terminating.DeepCopy()
	orphaning.Finalizers = []string{metav1.FinalizerOrphanDependents}
	config := func(text string) runtime.Object {
		return &corev1.ConfigMap{ObjectMeta: meta, Data: map[string]string{"kith.yaml": text}}
	}
	unauthorized := apierrors.NewUnauthorized("unknown signing key")
	forbidden := apierrors.NewForbidden(corev1.Resource("pods"), "", errors.New("no role"))
	fromProxy := apierrors.NewGenericServerResponse(http.StatusNotFound, "GET", corev1.Resource("pods"), "", "", 0, true)
	deleted, added := watch.Event{Type: watch.Deleted, Object: daemonSet}, watch.Event{Type: watch.Added, Object: daemonSet}
	for name, tt := range map[string]struct {
		objects            []runtime.Object
		err                error         // of each get and list
		events, lateEvents []watch.Event // before and after the agent is told to stop
		wantRemoved        bool
	}{
		"rolling update":       {objects: []runtime.Object{daemonSet, config("{}")}},
		"rejected token":       {err: unauthorized, events: []watch.Event{added}},
		"missing role":         {err: forbidden},
		"404 from a proxy":     {err: fromProxy},
		"expired watch":        {err: unauthorized, events: []watch.Event{{Type: watch.Error, Object: &metav1.Status{}}}},
		"recreated DaemonSet":  {err: unauthorized, events: []watch.Event{deleted, added}},
		"orphaned pod":         {objects: []runtime.Object{pod}, events: []watch.Event{deleted}},
		"orphaned, no API":     {err: context.DeadlineExceeded, events: []watch.Event{{Type: watch.Modified, Object: orphaning}, deleted}},
		"missing DaemonSet":    {wantRemoved: true},
		"foreground deletion":  {objects: []runtime.Object{terminating}, wantRemoved: true},
		"deleted with role":    {err: forbidden, events: []watch.Event{{Type: watch.Modified, Object: terminating}}, wantRemoved: true},
		"deleted with account": {err: unauthorized, events: []watch.Event{deleted}, wantRemoved: true},
		"late deletion event":  {err: unauthorized, lateEvents: []watch.Event{deleted}, wantRemoved: true},
		"slow uninstallation":  {err: context.DeadlineExceeded, events: []watch.Event{deleted}, wantRemoved: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, events := fake.NewClientset(tt.objects...), make(chan watch.Event, 2)
				client.PrependReactor("*", "*", func(ktesting.Action) (bool, runtime.Object, error) { return tt.err != nil, nil, tt.err })
				client.PrependWatchReactor("daemonsets", ktesting.DefaultWatchReactor(watch.NewProxyWatcher(events), nil))
				send := func(all []watch.Event) {
					for _, event := range all {
						events <- event
					}
				}
				send(tt.events)
				time.AfterFunc(time.Minute+time.Second, func() { send(tt.lateEvents) })
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				r := newTestReconciler(t)
				must(t, r.RunAndRemoveOnUninstall(ctx, client, types.NamespacedName{Namespace: pod.Namespace, Name: pod.Name}))
				if removed := bootload.ReadFile(r.path()) == ""; removed != tt.wantRemoved {
					t.Errorf("got removed %t, want %t", removed, tt.wantRemoved)
				}
			})
		})
	}
}

// An agent that may not list NodeFirewalls saves an empty firewall unless NodeFirewallWasInUse is true.
func TestSavedRulesProveThatAFirewallWasInUse(t *testing.T) {
	r := newTestReconciler(t)
	r.expectSaved(t, "first")
	must(t, os.Remove(filepath.Join(r.Dir, inUseFile)))
	if !r.NodeFirewallWasInUse() {
		t.Error("got no firewall in use, want the saved one")
	}
}
