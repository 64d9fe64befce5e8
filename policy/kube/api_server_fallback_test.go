package kube

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
)

// stubEndpointsClient serves the Endpoints object of a stubSliceClient's responses.
type stubEndpointsClient struct {
	slices *stubSliceClient
	events chan watch.Event
}

func (c stubEndpointsClient) Get(context.Context, string, metav1.GetOptions) (*apiendpoints.Endpoints, error) {
	return c.slices.responses.Load().endpoints, c.slices.responses.Load().endpointsErr
}

func (c stubEndpointsClient) Watch(context.Context, metav1.ListOptions) (watch.Interface, error) {
	for len(c.events) > 0 {
		<-c.events // a new watch does not get the events of the previous one
	}
	return watch.NewProxyWatcher(c.events), nil
}

func endpointsObject(t *testing.T, address string) *apiendpoints.Endpoints {
	var o apiendpoints.Endpoints
	if err := yaml.Unmarshal(fmt.Appendf(nil, "subsets: [{addresses: [{%s}], ports: [{port: 6443}]}]", address), &o); err != nil {
		t.Fatal(err)
	}
	return &o
}

func (w *runningAPIServerWatch) expectDirect(t *testing.T, want string) {
	t.Helper()
	if got := fmt.Sprint(w.DirectEndpoints()); got != want {
		t.Errorf("got the direct endpoints %s, want %s", got, want)
	}
}

func TestAPIServerWatchFollowsEndpointsObjectOnlyWithoutSlice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		missing := sliceResponses{getErr: apierrors.NewNotFound(corev1.Resource("x"), "x"), endpoints: endpointsObject(t, "ip: 192.0.2.1")}
		w := startAPIServerWatch(t, missing)
		write := func(address string) {
			w.Fallback.(stubEndpointsClient).events <- watch.Event{Type: watch.Modified, Object: endpointsObject(t, address)}
		}
		w.expect(t, "[192.0.2.1:6443]", "")
		write("ip: 192.0.2.2")
		write("ip: 10.244.0.9, targetRef: {kind: Pod, name: tenant}")
		w.expect(t, "[192.0.2.1:6443 192.0.2.2:6443]", "")
		w.expectDirect(t, "[]")

		w.events <- watch.Event{Type: watch.Added, Object: apiServerSlice("192.0.2.2")}
		write("ip: 192.0.2.3")
		time.Sleep(endpointDrainTime)
		w.expect(t, "[192.0.2.2:6443]", "")
		w.expectDirect(t, "[192.0.2.2:6443]")

		w.events <- watch.Event{Type: watch.Deleted, Object: apiServerSlice("192.0.2.2")}
		time.Sleep(time.Second)
		w.expect(t, "[192.0.2.1:6443 192.0.2.2:6443]", "")
		w.expectDirect(t, "[192.0.2.2:6443]")
	})
}

func TestAPIServerWatchNeedsNoAccessToEndpointsObjectWhileSliceExists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resource := corev1.Resource("x")
		forbidden := apierrors.NewForbidden(resource, "x", errors.New("an older role"))
		w := startAPIServerWatch(t, sliceResponses{getErr: apierrors.NewNotFound(resource, "x"), endpointsErr: forbidden})
		time.Sleep(16 * time.Second)
		w.expect(t, "[]", "get Endpoints default/kubernetes")
		w.responses.Store(&sliceResponses{slice: apiServerSlice("192.0.2.1"), endpointsErr: forbidden})
		time.Sleep(16 * time.Second)
		w.expect(t, "[192.0.2.1:6443]", "")
	})
}

func TestAPIServerWatchDoesNotSyncOnATemporaryError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, err := range []error{apierrors.NewTooManyRequests("busy", 1), apierrors.NewUnauthorized("old key"), apierrors.NewTimeoutError("slow", 1)} {
			w := startAPIServerWatch(t, sliceResponses{getErr: err})
			time.Sleep(time.Minute)
			if w.HasSynced() || w.Failure() == nil {
				t.Errorf("%v: got synced %t and the failure %v, want only a failure", err, w.HasSynced(), w.Failure())
			}
		}
	})
}
