package kube

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
)

func apiServerSlice(addresses ...string) *discoveryv1.EndpointSlice {
	slice := &discoveryv1.EndpointSlice{Ports: []discoveryv1.EndpointPort{{Port: new(int32(6443))}}}
	for _, a := range addresses {
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{a}})
	}
	return slice
}

// sliceResponses are the responses of a stubSliceClient.
type sliceResponses struct {
	slice            *discoveryv1.EndpointSlice
	getErr, watchErr error
	endpoints        *apiendpoints.Endpoints
	endpointsErr     error
}

type stubSliceClient struct {
	responses atomic.Pointer[sliceResponses]
	events    chan watch.Event
}

func (c *stubSliceClient) Get(context.Context, string, metav1.GetOptions) (*discoveryv1.EndpointSlice, error) {
	return c.responses.Load().slice, c.responses.Load().getErr
}

func (c *stubSliceClient) Watch(context.Context, metav1.ListOptions) (watch.Interface, error) {
	return watch.NewProxyWatcher(c.events), c.responses.Load().watchErr
}

// runningAPIServerWatch is a watch in a synctest bubble, with the endpoints that it last announced.
type runningAPIServerWatch struct {
	*APIServerWatch
	*stubSliceClient
	announced atomic.Value
}

func startAPIServerWatch(t *testing.T, r sliceResponses, stored ...netip.AddrPort) *runningAPIServerWatch {
	w := &runningAPIServerWatch{stubSliceClient: &stubSliceClient{events: make(chan watch.Event)}}
	w.responses.Store(&r)
	w.announced.Store(fmt.Sprint(stored))
	w.APIServerWatch = NewAPIServerWatch(w.stubSliceClient, stored, func() { w.announced.Store(fmt.Sprint(w.Endpoints())) })
	if r.endpoints != nil || r.endpointsErr != nil {
		w.Fallback = stubEndpointsClient{w.stubSliceClient, make(chan watch.Event, 4)}
	}
	go func() { _ = w.Run(t.Context()) }()
	return w
}

func (w *runningAPIServerWatch) expect(t *testing.T, endpoints, failure string) {
	t.Helper()
	synctest.Wait()
	if got := w.announced.Load(); got != endpoints || !w.HasSynced() {
		t.Errorf("got %s (synced: %t), want %s and synced", got, w.HasSynced(), endpoints)
	}
	if err := w.Failure(); (err == nil) != (failure == "") || !strings.Contains(fmt.Sprint(err), failure) {
		t.Errorf("got the failure %v, want %q", err, failure)
	}
}

func TestAPIServerWatchAddsAtOnceDrainsRemovedAndKeepsLastEndpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startAPIServerWatch(t, sliceResponses{slice: apiServerSlice("172.18.0.2")})
		w.expect(t, "[172.18.0.2:6443]", "")
		w.events <- watch.Event{Type: watch.Modified, Object: apiServerSlice("172.18.0.3")}
		w.expect(t, "[172.18.0.2:6443 172.18.0.3:6443]", "")
		time.Sleep(endpointDrainTime - time.Second)
		w.expect(t, "[172.18.0.2:6443 172.18.0.3:6443]", "")
		time.Sleep(time.Second)
		w.expect(t, "[172.18.0.3:6443]", "")
		w.events <- watch.Event{Type: watch.Modified, Object: apiServerSlice()}
		w.events <- watch.Event{Type: watch.Deleted, Object: apiServerSlice("172.18.0.9")}
		time.Sleep(2 * endpointDrainTime)
		w.expect(t, "[172.18.0.3:6443]", "")
	})
}

func TestAPIServerWatchSyncsAndReportsWithoutPermission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		forbidden := apierrors.NewForbidden(discoveryv1.Resource("endpointslices"), apiServerSliceName, errors.New("no role"))
		w := startAPIServerWatch(t, sliceResponses{getErr: forbidden})
		time.Sleep(rbacStartupTime - time.Second)
		if w.HasSynced() || w.Failure() != nil {
			t.Errorf("got synced %t and %v while the API server may be starting, want neither", w.HasSynced(), w.Failure())
		}
		time.Sleep(16 * time.Second)
		w.expect(t, "[]", "get EndpointSlice default/kubernetes")
		w.responses.Store(&sliceResponses{slice: apiServerSlice("172.18.0.2"), watchErr: forbidden})
		time.Sleep(16 * time.Second)
		w.expect(t, "[172.18.0.2:6443]", "watch EndpointSlice default/kubernetes")
		w.responses.Store(&sliceResponses{slice: apiServerSlice("172.18.0.2")})
		time.Sleep(16 * time.Second)
		w.expect(t, "[172.18.0.2:6443]", "")
	})
}

func TestAPIServerWatchWaitsForResponseUnlessEndpointsAreStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down, stored := sliceResponses{getErr: errors.New("connection refused")}, netip.MustParseAddrPort("172.18.0.2:6443")
		startAPIServerWatch(t, down, stored).expect(t, "[172.18.0.2:6443]", "")
		startAPIServerWatch(t, sliceResponses{slice: apiServerSlice()}, stored).expect(t, "[172.18.0.2:6443]", "")
		w := startAPIServerWatch(t, down)
		if time.Sleep(time.Minute); w.HasSynced() {
			t.Error("synced without a response")
		}
		w.responses.Store(&sliceResponses{getErr: apierrors.NewNotFound(discoveryv1.Resource("endpointslices"), apiServerSliceName)})
		time.Sleep(16 * time.Second)
		w.expect(t, "[]", "is missing")
	})
}

func TestAPIServerEndpointsAreSortedTCPEndpointsOfBothFamilies(t *testing.T) {
	slice := apiServerSlice("fc00::2", "172.18.0.2", "::ffff:172.18.0.2", "api.example.com")
	slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{}, discoveryv1.EndpointPort{Port: new(int32(53)), Protocol: new(corev1.ProtocolUDP)})
	if got, want := fmt.Sprint(APIServerEndpoints(slice)), "[172.18.0.2:6443 [fc00::2]:6443]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
