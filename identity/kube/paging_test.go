package kube

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/kube/paging"
)

func TestPodsAreListedInPages(t *testing.T) {
	client := fake.NewClientset()
	var requests []metav1.ListOptions
	client.PrependReactor("list", "pods", func(action clienttesting.Action) (bool, runtime.Object, error) {
		o := action.(clienttesting.ListActionImpl).ListOptions
		requests = append(requests, o)
		page := &corev1.PodList{ListMeta: metav1.ListMeta{ResourceVersion: "7"}, Items: []corev1.Pod{{ObjectMeta: metav1.ObjectMeta{Name: "pod" + o.Continue}}}}
		if o.Continue == "" {
			page.Continue = "2"
		}
		return true, page, nil
	})
	pods := 0
	w := New(client, Sink{OnPodChange: func(c identity.PodChange) { pods += len(c.Put) }, OnNamespaceChange: func(identity.NamespaceChange) {}})
	go func() { _ = w.Run(t.Context()) }()
	<-w.synced(t.Context())
	if want := []metav1.ListOptions{
		{FieldSelector: apiwatch.UnfinishedPods, Limit: paging.PageSize}, {FieldSelector: apiwatch.UnfinishedPods, Limit: paging.PageSize, Continue: "2"},
	}; !slices.Equal(requests, want) || pods != 2 {
		t.Errorf("%d pods from the requests %+v, want 2 from %+v", pods, requests, want)
	}
}

// TestCatchUpSkipsFinishedPods checks that CatchUp does not wait for a pod that the watch excludes, which would block
// forever.
func TestCatchUpSkipsFinishedPods(t *testing.T) {
	client := fake.NewClientset()
	var selector fields.Selector
	client.PrependReactor("list", "pods", func(action clienttesting.Action) (bool, runtime.Object, error) {
		selector = action.(clienttesting.ListAction).GetListRestrictions().Fields
		return true, &corev1.PodList{}, nil
	})
	if err := New(client, Sink{}).CatchUp(t.Context(), identity.PodKey{Namespace: "a", Name: "b"}); err != nil {
		t.Fatal(err)
	}
	for phase, want := range map[string]bool{"Pending": true, "Running": true, "Unknown": true, "Succeeded": false, "Failed": false} {
		if got := selector.Matches(fields.Set{"metadata.name": "b", "status.phase": phase}); got != want {
			t.Errorf("%q matches a pod in phase %s: %t", selector, phase, got)
		}
	}
}
