// Package crdwatch watches the objects of a cluster-scoped custom resource, and writes their status.
//
// Input: the API server, and a parser for the kind. Output: the parsed objects, and their changes.
//
// Invariants:
//   - A list replaces all objects in one step. With only some of them, a node could deny what the others allow.
//   - If the CRD is missing from the start, there are no objects. If it stops being served later, or a list is denied,
//     the known objects remain.
//   - No object can stop the watch.
//
// Out of scope: what a denied list means for a kind, and computing conditions.
package crdwatch

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"

	"github.com/kithnet/kith/internal/apiwatch"
	"github.com/kithnet/kith/internal/paging"
)

// Kind describes a custom resource whose objects are parsed to T.
type Kind[T any] struct {
	Resource schema.GroupResource
	// Versions lists the supported API versions, newest first. They must have the same schema.
	Versions []string
	Parse    func(*unstructured.Unstructured) T
	// Changed receives the new and updated objects, least recently written first, and the names of the deleted ones. Both
	// are empty if only the result of HasSynced or Forbidden may have changed. It is called from one goroutine.
	Changed func(put []T, deleted []string)
	// Metadata, if set, lets CatchUp list the objects without their specs.
	Metadata metadata.Interface
}

// Watch caches the parsed objects of one Kind.
type Watch[T any] struct {
	kind      Kind[T]
	client    *versionedClient
	source    *apiwatch.Source
	delivered *apiwatch.DeliveredVersions

	mu        sync.Mutex
	byName    map[string]entry[T]
	known     bool
	synced    bool
	forbidden error
}

type entry[T any] struct {
	name, version string
	parsed        T
	status        map[string]any
}

// New returns a Watch, which is idle until Run is called.
func New[T any](client dynamic.Interface, kind Kind[T]) *Watch[T] {
	w := &Watch[T]{kind: kind, client: newVersionedClient(client, kind.Resource, kind.Versions), delivered: apiwatch.NewDeliveredVersions()}
	w.source = apiwatch.New(w.client, store[T]{w}, apiwatch.Options{Name: kind.Resource.Resource, Transform: w.parse, ListFailed: w.listFailed})
	w.delivered.Source = w.source
	return w
}

// Run watches until ctx is canceled.
func (w *Watch[T]) Run(ctx context.Context) error {
	w.source.Run(ctx)
	return nil
}

// List returns the objects, sorted by name. known is true once a list has succeeded, or has shown that the CRD is
// missing.
func (w *Watch[T]) List() (all []T, known bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(w.byName)) {
		all = append(all, w.byName[name].parsed)
	}
	return all, w.known
}

// HasSynced reports whether the objects are known, and Kind.Changed has returned for them.
func (w *Watch[T]) HasSynced() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.synced
}

// Forbidden returns the error of the last list if RBAC denied it, and otherwise nil.
func (w *Watch[T]) Forbidden() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.forbidden
}

// CatchUp blocks until Kind.Changed has returned for the current version of every object.
func (w *Watch[T]) CatchUp(ctx context.Context) error {
	return w.delivered.CatchUp(ctx, func(ctx context.Context) (listing apiwatch.Listing, err error) {
		listing = apiwatch.Listing{AllNamespaces: true}
		add := func(object runtime.Object) error { listing.Add(object.(metav1.Object)); return nil }
		err = w.client.withAnyVersion(func(resource schema.GroupVersionResource) (err error) {
			if w.kind.Metadata != nil {
				listing.Version, err = paging.Each(ctx, w.kind.Metadata.Resource(resource), metav1.ListOptions{}, add)
			} else {
				listing.Version, err = paging.Each(ctx, w.client.api.Resource(resource), metav1.ListOptions{}, add)
			}
			return err
		})
		switch {
		case apierrors.IsNotFound(err):
			return apiwatch.Listing{}, nil
		case err != nil:
			return apiwatch.Listing{}, fmt.Errorf("list %s: %w", w.kind.Resource, err)
		}
		return listing, nil
	})
}

func (w *Watch[T]) parse(object any) (any, error) {
	u, ok := object.(*unstructured.Unstructured)
	if !ok {
		return nil, fmt.Errorf("watch %s: got a %T", w.kind.Resource, object)
	}
	status, _ := u.Object["status"].(map[string]any) // a malformed status is overwritten
	return entry[T]{u.GetName(), u.GetResourceVersion(), w.kind.Parse(u), status}, nil
}

func (w *Watch[T]) listFailed(err error) {
	switch {
	case apierrors.IsNotFound(err):
		w.apply(nil, nil)
	case apierrors.IsForbidden(err):
		w.mu.Lock()
		w.forbidden = err
		w.mu.Unlock()
		w.kind.Changed(nil, nil)
	}
}

// apply changes the cache in one step, and then reports the change.
func (w *Watch[T]) apply(put []entry[T], deleted []string) {
	var parsed []T
	w.mu.Lock()
	if !w.known {
		w.byName = map[string]entry[T]{}
	}
	for _, e := range put {
		w.byName[e.name], parsed = e, append(parsed, e.parsed)
	}
	for _, name := range deleted {
		delete(w.byName, name)
	}
	w.known, w.forbidden = true, nil
	w.mu.Unlock()

	w.kind.Changed(parsed, deleted)
	w.mu.Lock()
	w.synced = true
	w.mu.Unlock()
	for _, e := range put {
		w.delivered.Put("", e.name, e.version)
	}
	for _, name := range deleted {
		w.delivered.Delete("", name)
	}
}

// store is the apiwatch.Store of a Watch. Its objects are the results of Watch.parse.
type store[T any] struct{ watch *Watch[T] }

// Update implements apiwatch.Store.
func (s store[T]) Update(object any) error {
	s.watch.apply([]entry[T]{object.(entry[T])}, nil)
	return nil
}

// Delete implements apiwatch.Store.
func (s store[T]) Delete(object any) error {
	s.watch.apply(nil, []string{object.(entry[T]).name})
	return nil
}

// Replace implements apiwatch.Store.
func (s store[T]) Replace(objects []any, _ string) error {
	s.watch.mu.Lock()
	missing := maps.Clone(s.watch.byName)
	s.watch.mu.Unlock()
	var put []entry[T]
	for _, object := range objects {
		e := object.(entry[T])
		put = append(put, e)
		delete(missing, e.name)
	}
	slices.SortFunc(put, func(a, b entry[T]) int {
		return cmp.Or(len(a.version)-len(b.version), cmp.Compare(a.version, b.version))
	})
	s.watch.apply(put, slices.Sorted(maps.Keys(missing)))
	return nil
}
