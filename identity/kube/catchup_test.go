package kube

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	kubetesting "k8s.io/client-go/testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/identity"
)

// TestCatchUpWaitsForPodAndNamespaceVersions checks that CatchUp returns only when both watches have reached the API
// server's resource versions, in any order.
func TestCatchUpWaitsForPodAndNamespaceVersions(t *testing.T) {
	pod := parsePod(t, `{metadata: {namespace: a, name: b, resourceVersion: "17"}}`)
	namespace := corev1.Namespace{}
	namespace.Name, namespace.ResourceVersion = "a", "9"
	for name, steps := range map[string][]func(*Watch) error{
		"pod first":       {stepThatUpdatesObject(pod, "pods"), stepThatUpdatesObject(&namespace, "namespaces")},
		"namespace first": {stepThatUpdatesObject(&namespace, "namespaces"), stepThatUpdatesObject(pod, "pods")},
		"versions reached through relists": {
			func(w *Watch) error { return w.pods.Replace(nil, "18") }, func(w *Watch) error { return w.namespaces.Replace(nil, "10") },
		},
		"versions reached through deletions": {
			func(w *Watch) error { return w.namespaces.Delete(withVersion(&namespace, "100")) }, func(w *Watch) error { return w.pods.Delete(withVersion(pod, "100")) },
		},
		"later versions": {stepThatUpdatesObject(withVersion(&namespace, "10"), "namespaces"), stepThatUpdatesObject(withVersion(pod, "18"), "pods")},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := New(fakeAPIServer(pod, &namespace, nil), Sink{Pods: func(identity.PodChange) {}, Namespaces: func(identity.NamespaceChange) {}})
				done := make(chan error, 1)
				go func() { done <- w.CatchUp(t.Context(), identity.PodKey{Namespace: "a", Name: "b"}) }()
				for _, step := range append([]func(*Watch) error{stepThatUpdatesObject(withVersion(pod, "16"), "pods"), stepThatUpdatesObject(withVersion(&namespace, "8"), "namespaces")}, steps...) {
					synctest.Wait()
					select {
					case err := <-done:
						t.Fatalf("returned early: %v", err)
					default:
					}
					if err := step(w); err != nil {
						t.Fatal(err)
					}
				}
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func stepThatUpdatesObject(o runtime.Object, kind string) func(*Watch) error {
	return func(w *Watch) error {
		if kind == "pods" {
			return w.pods.Update(o)
		}
		return w.namespaces.Update(o)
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
	sink := Sink{Pods: func(identity.PodChange) {}, Namespaces: func(identity.NamespaceChange) {}}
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
