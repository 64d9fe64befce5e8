package kube

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes/fake"
	kubetesting "k8s.io/client-go/testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/identity"
)

// TestCatchUpWaitsForPodAndNamespaceVersions checks that CatchUp returns only when both watches have reached the API
// server's resource versions, in any order.
func TestCatchUpWaitsForPodAndNamespaceVersions(t *testing.T) {
	for _, order := range [][]string{{"pods", "namespaces"}, {"namespaces", "pods"}} {
		synctest.Test(t, func(t *testing.T) {
			pod, namespace := parsePod(t, `{metadata: {namespace: a, name: b, resourceVersion: "7"}}`), &corev1.Namespace{}
			namespace.Name, namespace.ResourceVersion = "a", "8"
			client, events := fakeAPIServer(pod, namespace, nil), map[string]*watch.FakeWatcher{}
			for _, resource := range order {
				events[resource] = watch.NewFake()
				client.PrependWatchReactor(resource, kubetesting.DefaultWatchReactor(events[resource], nil))
			}
			w := New(client, Sink{OnPodChange: func(identity.PodChange) {}, OnNamespaceChange: func(identity.NamespaceChange) {}})
			go func() { _ = w.Run(t.Context()) }()
			synctest.Wait()
			pod.ResourceVersion, namespace.ResourceVersion = "17", "18"
			done := make(chan error, 1)
			go func() { done <- w.CatchUp(t.Context(), identity.PodKey{Namespace: "a", Name: "b"}) }()
			events["pods"].Modify(withVersion(pod, "15"))
			events["namespaces"].Modify(withVersion(namespace, "16"))
			for _, resource := range order {
				synctest.Wait()
				if len(done) > 0 {
					t.Fatalf("returned before the %s arrived: %v", resource, <-done)
				}
				events[resource].Modify(map[string]runtime.Object{"pods": pod, "namespaces": namespace}[resource])
			}
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	}
}

func withVersion[T interface {
	runtime.Object
	SetResourceVersion(string)
}](o T, version string) T {
	c := o.DeepCopyObject().(T)
	c.SetResourceVersion(version)
	return c
}

// fakeAPIServer returns a client whose lists return one pod and one namespace, or fail with listErr.
func fakeAPIServer(pod *corev1.Pod, namespace *corev1.Namespace, listErr error) *fake.Clientset {
	client := fake.NewClientset()
	client.PrependReactor("list", "pods", func(kubetesting.Action) (bool, runtime.Object, error) {
		return true, &corev1.PodList{Items: []corev1.Pod{*pod}}, listErr
	})
	client.PrependReactor("list", "namespaces", func(kubetesting.Action) (bool, runtime.Object, error) {
		return true, &corev1.NamespaceList{Items: []corev1.Namespace{*namespace}}, listErr
	})
	return client
}

func TestCatchUpFailsOnTimeoutOrAPIError(t *testing.T) {
	pod, listErr := parsePod(t, `{metadata: {namespace: a, name: b, resourceVersion: "17"}}`), errors.New("away")
	sink := Sink{OnPodChange: func(identity.PodChange) {}, OnNamespaceChange: func(identity.NamespaceChange) {}}
	key := identity.PodKey{Namespace: "a", Name: "b"}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := New(fakeAPIServer(pod, &corev1.Namespace{}, nil), sink).CatchUp(ctx, key); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("with a pod that the watch never delivers: got %v, want a timeout", err)
	}
	if err := New(fakeAPIServer(pod, &corev1.Namespace{}, listErr), sink).CatchUp(t.Context(), key); !errors.Is(err, listErr) {
		t.Errorf("with a failing API server: got %v, want its error", err)
	}
}
