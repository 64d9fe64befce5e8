package kube

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	metadatafake "k8s.io/client-go/metadata/fake"
	kubetesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

func TestCatchUpFailsOnTimeoutOrListError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, names := fake.NewClientset(), newFakeMetadataClient()
		w := NewWatch(client, names, func([]Change) {})
		pod := identity.PodKey{Namespace: "a", Name: "b"}
		one := &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Namespace: "a", Name: "b", ResourceVersion: "7"}}
		// the list type that the fake metadata client expects
		list := metav1.List{Items: []runtime.RawExtension{{Object: one}}}
		list.ResourceVersion = "8"
		var listErr error
		names.PrependReactor("list", "networkpolicies", func(kubetesting.Action) (bool, runtime.Object, error) {
			if listErr != nil {
				return true, nil, listErr
			}
			return true, &list, nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := w.CatchUp(ctx, pod); !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, policy.ErrWatchBehind) {
			t.Errorf("undelivered policy: got %v, want DeadlineExceeded and ErrBehind", err)
		}
		list.Items = nil
		if err := w.CatchUp(t.Context(), pod); err != nil {
			t.Errorf("everything delivered: got %v, want nil", err)
		}
		if actions := client.Actions(); len(actions) > 0 {
			t.Errorf("got requests for full objects %v, want only metadata", actions)
		}
		listErr = errors.New("away")
		if err := w.CatchUp(t.Context(), pod); !errors.Is(err, listErr) {
			t.Errorf("failing list: got %v, want the list's error", err)
		}
	})
}

// newFakeMetadataClient returns a fake metadata client without objects.
func newFakeMetadataClient() *metadatafake.FakeMetadataClient {
	scheme := metadatafake.NewTestScheme()
	if err := metav1.AddMetaToScheme(scheme); err != nil {
		panic(err)
	}
	return metadatafake.NewSimpleMetadataClient(scheme)
}
