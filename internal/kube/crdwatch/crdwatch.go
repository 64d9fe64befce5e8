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
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"

	"github.com/kithnet/kith/internal/kube/apiwatch"
)

// Kind describes a custom resource whose objects are parsed to T.
type Kind[T any] struct {
	Resource schema.GroupResource
	// Versions lists the supported API versions, newest first. They must have the same schema.
	Versions []string
	Parse    func(*unstructured.Unstructured) T
	// OnChange receives the new and updated objects, and the names of the deleted ones. Both are empty if only the result
	// of HasSynced or ForbiddenError may have changed. It is called from one goroutine at a time.
	OnChange func(put []T, deleted []string)
	// Metadata, if set, lets CatchUp list the objects without their specs. It requires a single version.
	Metadata metadata.Interface
}

// Watch caches the parsed objects of one Kind.
type Watch[T any] struct {
	kind   Kind[T]
	client *versionedClient
	source *apiwatch.Source

	mu           sync.Mutex
	byName       map[string]entry[T]
	known        bool
	synced       bool
	forbiddenErr error
}

type entry[T any] struct {
	name   string
	parsed T
	status map[string]any
}

// New returns a Watch, which is idle until Run is called.
func New[T any](client dynamic.Interface, kind Kind[T]) *Watch[T] {
	w := &Watch[T]{kind: kind, client: newVersionedClient(client, kind.Resource, kind.Versions)}
	w.source = apiwatch.New(w.client, store[T]{w}, apiwatch.Options{Name: kind.Resource.Resource, Transform: w.parse, ListFailed: w.listFailed})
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

// HasSynced reports whether the objects are known, and Kind.OnChange has returned for them.
func (w *Watch[T]) HasSynced() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.synced
}

// ForbiddenError returns the error of the last list if RBAC denied it, and otherwise nil.
func (w *Watch[T]) ForbiddenError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.forbiddenErr
}

// CatchUp blocks until Kind.OnChange has returned for the current version of every object.
func (w *Watch[T]) CatchUp(ctx context.Context) error {
	var err error
	if w.kind.Metadata == nil {
		err = apiwatch.CatchUp(ctx, w.source, w.client, apiwatch.Scope{})
	} else {
		err = apiwatch.CatchUp(ctx, w.source, w.kind.Metadata.Resource(w.client.resources[0]), apiwatch.Scope{})
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

func (w *Watch[T]) parse(object any) (any, error) {
	u, ok := object.(*unstructured.Unstructured)
	if !ok {
		return nil, fmt.Errorf("watch %s: got a %T", w.kind.Resource, object)
	}
	status, _ := u.Object["status"].(map[string]any) // a malformed status is overwritten
	return entry[T]{u.GetName(), w.kind.Parse(u), status}, nil
}

func (w *Watch[T]) listFailed(err error) {
	switch {
	case apierrors.IsNotFound(err):
		w.apply(nil, nil)
	case apierrors.IsForbidden(err):
		w.mu.Lock()
		w.forbiddenErr = err
		w.mu.Unlock()
		w.kind.OnChange(nil, nil)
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
	w.known, w.forbiddenErr = true, nil
	w.mu.Unlock()

	w.kind.OnChange(parsed, deleted)
	w.mu.Lock()
	w.synced = true
	w.mu.Unlock()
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
	s.watch.apply(put, slices.Sorted(maps.Keys(missing)))
	return nil
}
