// Package kube reads NodeFirewalls from the API server, and writes their conditions.
//
// Invariants: a missing CRD means that there are no objects, but a denied request does not. No object can stop the
// watch.
//
// Out of scope: validating the objects and computing conditions (cmd/internal/nodefirewall).
package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/cmd/internal/nodefirewall"
	"github.com/kithnet/kith/task"
)

func resource() schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: "kith.network", Version: "v1alpha1", Resource: "nodefirewalls"}
}

// Watch caches the parsed objects. It is the store of its own reflector, so that a new list replaces all objects in one
// step: with only some of them, a node would deny what the others allow.
type Watch struct {
	client   dynamic.ResourceInterface
	onChange func()

	mu        sync.Mutex
	byName    map[string]cachedObject // nil until the objects are known
	forbidden error
}

type cachedObject struct {
	nodefirewall.Object
	conditions []metav1.Condition
}

// NewWatch returns a Watch that calls onChange when the result of List or Forbidden may have changed.
func NewWatch(client dynamic.Interface, onChange func()) *Watch {
	return &Watch{client: client.Resource(resource()), onChange: onChange}
}

// Run watches until ctx is canceled.
func (w *Watch) Run(ctx context.Context) error {
	reflector := cache.NewReflectorWithOptions(&cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return w.client.List(ctx, o) },
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			return w.client.Watch(ctx, o)
		},
	}, &unstructured.Unstructured{}, w, cache.ReflectorOptions{Name: resource().Resource})
	backoff := task.Backoff{First: 500 * time.Millisecond, Last: 30 * time.Second}
	for ctx.Err() == nil {
		started := time.Now()
		switch err := reflector.ListAndWatchWithContext(ctx); {
		case apierrors.IsNotFound(err):
			_ = w.Replace(nil, "") // never fails
		case apierrors.IsForbidden(err):
			w.modify(func() { w.forbidden = err })
		case err != nil && ctx.Err() == nil:
			cache.DefaultWatchErrorHandler(ctx, reflector, err)
		}
		if time.Since(started) > time.Minute {
			backoff.Reset()
		}
		select {
		case <-ctx.Done():
		case <-time.After(backoff.Next()):
		}
	}
	return nil
}

func (w *Watch) modify(do func()) {
	w.mu.Lock()
	do()
	w.mu.Unlock()
	w.onChange()
}

func (w *Watch) put(object any) {
	u, ok := object.(*unstructured.Unstructured)
	if !ok {
		return
	}
	var status struct {
		Conditions []metav1.Condition `json:"conditions"`
	}
	fields, _ := u.Object["status"].(map[string]any)
	_ = runtime.DefaultUnstructuredConverter.FromUnstructured(fields, &status) // a malformed status is overwritten
	w.byName[u.GetName()] = cachedObject{nodefirewall.Parse(u), status.Conditions}
}

// Add stores a new object.
func (w *Watch) Add(object any) error { return w.Update(object) }

// Update stores a changed object.
func (w *Watch) Update(object any) error {
	w.modify(func() { w.put(object) })
	return nil
}

// Delete removes an object.
func (w *Watch) Delete(object any) error {
	key, err := cache.DeletionHandlingObjectToName(object)
	w.modify(func() { delete(w.byName, key.Name) })
	return err
}

// Replace stores a complete list.
func (w *Watch) Replace(objects []any, _ string) error {
	w.modify(func() {
		w.byName, w.forbidden = map[string]cachedObject{}, nil
		for _, object := range objects {
			w.put(object)
		}
	})
	return nil
}

// Resync does nothing.
func (*Watch) Resync() error { return nil }

// List returns the objects by name, and whether they have ever been listed.
func (w *Watch) List() (all []nodefirewall.Object, known bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(w.byName)) {
		all = append(all, w.byName[name].Object)
	}
	nodefirewall.ResumeAbandoned(all)
	return all, w.byName != nil
}

// Forbidden returns the error of the last list if RBAC denied it.
func (w *Watch) Forbidden() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.forbidden
}

// SetConditions writes an object's conditions if they differ. It keeps transition times, and conditions of other types.
func (w *Watch) SetConditions(ctx context.Context, o nodefirewall.Object, want []metav1.Condition) error {
	w.mu.Lock()
	conditions, changed := slices.Clone(w.byName[o.Name].conditions), false
	w.mu.Unlock()
	for _, c := range want {
		changed = meta.SetStatusCondition(&conditions, c) || changed
	}
	if !changed {
		return nil
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": o.UID}, "status": map[string]any{"conditions": conditions}})
	if err == nil {
		_, err = w.client.Patch(ctx, o.Name, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("write the status of NodeFirewall %s: %w", o.Name, err)
	}
	return nil
}

// CheckNewConnection returns nil if this pod can list NodeFirewalls over a new connection to the API server.
func CheckNewConnection(ctx context.Context) error {
	config, err := rest.InClusterConfig()
	if err != nil {
		return err
	}
	tlsConfig, err := rest.TLSConfigFor(config)
	if err != nil {
		return err
	}
	config.TLSClientConfig = rest.TLSClientConfig{}
	config.Transport = &http.Transport{TLSClientConfig: tlsConfig, Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}
	client, err := metadata.NewForConfig(config)
	if err == nil {
		_, err = client.Resource(resource()).List(ctx, metav1.ListOptions{Limit: 1})
	}
	return err
}
