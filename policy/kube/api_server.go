package kube

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
	"github.com/kithnet/kith/internal/task"
)

const apiServerSliceName = apiendpoints.Name

// rbacStartupTime is how long requests must be denied before the agent believes it. A starting API server denies all
// requests until it has loaded the roles.
const rbacStartupTime = 5 * time.Second

// endpointDrainTime is how long an endpoint remains after it has left the slice. An API server that shuts down removes
// itself first, and then finishes its requests. If policies dropped those connections, a client would notice only by a
// timeout, and a controller would lose its leader election lease meanwhile.
const endpointDrainTime = 90 * time.Second

// APIServerEndpoints returns the sorted TCP endpoints of an EndpointSlice. It includes endpoints that are not ready,
// because they may still have open connections.
func APIServerEndpoints(slice *discoveryv1.EndpointSlice) (all []netip.AddrPort) {
	for _, port := range slice.Ports {
		if port.Port == nil || *port.Port < 1 || *port.Port > 65535 || port.Protocol != nil && *port.Protocol != corev1.ProtocolTCP {
			continue
		}
		for _, endpoint := range slice.Endpoints {
			for _, text := range endpoint.Addresses {
				if a, err := netip.ParseAddr(text); err == nil {
					all = append(all, netip.AddrPortFrom(a.Unmap().WithZone(""), uint16(*port.Port)))
				}
			}
		}
	}
	slices.SortFunc(all, netip.AddrPort.Compare)
	return slices.Compact(all)
}

// EndpointSliceClient reads the EndpointSlices of namespace default.
type EndpointSliceClient interface {
	Get(ctx context.Context, name string, o metav1.GetOptions) (*discoveryv1.EndpointSlice, error)
	Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error)
}

// EndpointsClient reads the Endpoints objects of namespace default.
type EndpointsClient interface {
	Get(ctx context.Context, name string, o metav1.GetOptions) (*apiendpoints.Endpoints, error)
	Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error)
}

// APIServerWatch tracks the endpoints of the API server. It keeps the last ones while the EndpointSlice is empty,
// deleted or unreadable.
//
// It uses get and watch instead of package apiwatch, which needs list. If the agent's Role allows only get, each retry
// of the watch therefore still reads the current endpoints.
type APIServerWatch struct {
	// Fallback, if set before Run, reads the Endpoints object default/kubernetes while the slice does not exist.
	Fallback EndpointsClient

	slices   EndpointSliceClient
	onChange func()
	draining task.Signal // signaled when an endpoint has left the slice

	mu        sync.Mutex
	current   []netip.AddrPort
	removedAt map[netip.AddrPort]time.Time // endpoints that left the slice less than endpointDrainTime ago
	direct    []netip.AddrPort             // the endpoints, current or removed, that the slice has listed
	synced    bool
	failure   error
	deniedAt  time.Time // the first of the denied requests in a row, or zero
}

// NewAPIServerWatch returns a watch that starts with the endpoints in stored, which may be empty. It calls changed
// after each change of Endpoints, and before HasSynced reports the first response.
func NewAPIServerWatch(client EndpointSliceClient, stored []netip.AddrPort, changed func()) *APIServerWatch {
	return &APIServerWatch{
		slices: client, onChange: changed,
		current: stored, direct: slices.Clone(stored), removedAt: map[netip.AddrPort]time.Time{}, synced: len(stored) > 0,
	}
}

// Endpoints returns the sorted endpoints that policies allow: the current ones, and those that were removed recently.
func (w *APIServerWatch) Endpoints() []netip.AddrPort {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := slices.AppendSeq(slices.Clone(w.current), maps.Keys(w.removedAt))
	slices.SortFunc(all, netip.AddrPort.Compare)
	return all
}

// DirectEndpoints is like Endpoints, but omits those that only Fallback has listed. Such an endpoint is usually a load
// balancer, which also forwards the connections of other clients.
func (w *APIServerWatch) DirectEndpoints() []netip.AddrPort {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.SortedFunc(slices.Values(w.direct), netip.AddrPort.Compare)
}

// HasSynced reports whether endpoints are known, or the API server has responded that there are none or that the agent
// may not read them. A missing permission therefore never keeps policies from being enforced.
func (w *APIServerWatch) HasSynced() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.synced
}

// Failure returns why the endpoints are unknown or may be outdated, or nil. It does not report a temporary outage of
// the API server, which affects all watches.
func (w *APIServerWatch) Failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failure
}

// Run watches until ctx is canceled.
func (w *APIServerWatch) Run(ctx context.Context) error {
	var expiry sync.WaitGroup
	defer expiry.Wait()
	draining := w.draining.Subscribe()
	expiry.Go(func() { w.expireRemovedEndpoints(ctx, draining) })
	backoff := task.Backoff{Initial: time.Second, Max: 16 * time.Second}
	for {
		started := time.Now()
		w.recordError(w.getAndWatch(ctx))
		if time.Since(started) > backoff.Max {
			backoff.Reset()
		}
		delay := backoff.Next()
		if !task.Sleep(ctx, delay/2+rand.N(delay/2)) {
			return nil
		}
	}
}

// getAndWatch reads the slice, and then follows it until the watch ends.
func (w *APIServerWatch) getAndWatch(ctx context.Context) error {
	// The timeout is on the client's side, so that it also ends a watch on which the server stays silent.
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute+rand.N(time.Minute))
	defer cancel()
	slice, err := w.slices.Get(ctx, apiServerSliceName, metav1.GetOptions{})
	var fallback <-chan watch.Event
	switch {
	case err == nil:
		w.replaceFromSlice(slice)
	case !apierrors.IsNotFound(err):
		return fmt.Errorf("get EndpointSlice default/%s: %w", apiServerSliceName, err)
	case w.Fallback != nil:
		events, err := w.getAndWatchFallback(ctx)
		if err != nil {
			return err
		}
		defer events.Stop()
		fallback = events.ResultChan()
	}
	// Without a resource version, the watch starts with the current object, so no change since the get is missed.
	events, err := w.slices.Watch(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + apiServerSliceName})
	if err != nil {
		return fmt.Errorf("watch EndpointSlice default/%s: %w", apiServerSliceName, err)
	}
	defer events.Stop()
	for {
		w.recordError(nil)
		var event watch.Event
		select {
		case <-ctx.Done():
		case event = <-events.ResultChan():
		case event = <-fallback:
		}
		switch object := event.Object.(type) {
		case *discoveryv1.EndpointSlice:
			if event.Type != watch.Deleted {
				fallback = nil
				w.replaceFromSlice(object)
			} else if w.Fallback != nil {
				return nil // the next attempt reads the Endpoints object
			}
		case *apiendpoints.Endpoints:
			if event.Type != watch.Deleted {
				w.replace(APIServerEndpoints(apiendpoints.AsSlice(object)), nil)
			}
		default:
			return nil // a watch has ended or failed
		}
	}
}

// getAndWatchFallback reads the Endpoints object, and starts a watch of it.
func (w *APIServerWatch) getAndWatchFallback(ctx context.Context) (watch.Interface, error) {
	object, err := w.Fallback.Get(ctx, apiendpoints.Name, metav1.GetOptions{})
	if err == nil {
		w.replace(APIServerEndpoints(apiendpoints.AsSlice(object)), nil)
	} else if !apierrors.IsNotFound(err) {
		return nil, fmt.Errorf("get Endpoints default/%s, which replaces the missing EndpointSlice: %w", apiendpoints.Name, err)
	}
	events, err := w.Fallback.Watch(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + apiendpoints.Name})
	if err != nil {
		return nil, fmt.Errorf("watch Endpoints default/%s: %w", apiendpoints.Name, err)
	}
	return events, nil
}

// recordError updates HasSynced and Failure with the result of a request. err is nil after a success.
func (w *APIServerWatch) recordError(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var status apierrors.APIStatus
	if !apierrors.IsForbidden(err) {
		w.deniedAt = time.Time{}
	} else if w.deniedAt.IsZero() {
		w.deniedAt = time.Now()
	}
	switch {
	case err != nil && !errors.As(err, &status):
		return // the API server did not respond
	case time.Since(w.deniedAt) < rbacStartupTime:
		w.synced = w.synced || len(w.current) > 0
		return
	case apierrors.IsForbidden(err):
		w.failure = err
	case err != nil && len(w.current) == 0:
		w.failure = err
		return // the error may be temporary, and a rule that denies the API server would match nothing
	case len(w.current) == 0:
		w.failure = fmt.Errorf("EndpointSlice default/%s is missing or has no TCP endpoint", apiServerSliceName)
	case err == nil:
		w.failure = nil
	}
	w.synced = true
}

func (w *APIServerWatch) replaceFromSlice(slice *discoveryv1.EndpointSlice) {
	endpoints := APIServerEndpoints(slice)
	w.replace(endpoints, endpoints)
}

// replace makes endpoints the current ones, unless there are none. direct are those that come from the slice.
func (w *APIServerWatch) replace(endpoints, direct []netip.AddrPort) {
	w.mu.Lock()
	unchanged := slices.Equal(endpoints, w.current)
	for _, e := range direct {
		if !slices.Contains(w.direct, e) {
			w.direct, unchanged = append(w.direct, e), false
		}
	}
	if len(endpoints) == 0 || unchanged {
		w.mu.Unlock()
		return
	}
	for _, e := range w.current {
		w.removedAt[e] = time.Now()
	}
	for _, e := range endpoints {
		delete(w.removedAt, e)
	}
	w.current = endpoints
	w.mu.Unlock()
	w.draining.Notify()
	w.onChange()
}

// expireRemovedEndpoints drops each removed endpoint after endpointDrainTime, until ctx is canceled.
func (w *APIServerWatch) expireRemovedEndpoints(ctx context.Context, draining <-chan struct{}) {
	var nextExpiry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-draining:
		case <-nextExpiry:
		}
		w.mu.Lock()
		before := len(w.removedAt)
		maps.DeleteFunc(w.removedAt, func(_ netip.AddrPort, at time.Time) bool { return time.Since(at) >= endpointDrainTime })
		w.direct = slices.DeleteFunc(w.direct, func(e netip.AddrPort) bool {
			return w.removedAt[e].IsZero() && !slices.Contains(w.current, e)
		})
		remaining := slices.SortedFunc(maps.Values(w.removedAt), time.Time.Compare)
		w.mu.Unlock()
		if nextExpiry = nil; len(remaining) > 0 {
			nextExpiry = time.After(time.Until(remaining[0].Add(endpointDrainTime)))
		}
		if len(remaining) < before {
			w.onChange()
		}
	}
}
