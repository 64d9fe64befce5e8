package kube

import (
	"fmt"
	"sync"

	"k8s.io/apimachinery/pkg/api/meta"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kube/paging"
)

// forwardingStore is an apiwatch.Store that caches nothing. It converts each object and passes the change to emit.
type forwardingStore[T any, K any] struct {
	convert    func(any) (T, error)
	key        func(T) K
	emit       func(identity.Change[T, K])
	syncedOnce sync.Once
	synced     chan struct{}
}

func newForwardingStore[T any, K any](convert func(any) (T, error), key func(T) K, emit func(identity.Change[T, K])) *forwardingStore[T, K] {
	return &forwardingStore[T, K]{convert: convert, key: key, emit: emit, synced: make(chan struct{})}
}

func (f *forwardingStore[T, K]) hasSynced() bool {
	select {
	case <-f.synced:
		return true
	default:
		return false
	}
}

// Update forwards a new or changed object.
func (f *forwardingStore[T, K]) Update(obj any) error {
	t, err := f.convertOrUnwrap(obj)
	if err != nil {
		return err
	}
	f.emit(identity.Change[T, K]{Put: []T{t}})
	return nil
}

// Delete forwards the deletion of an object.
func (f *forwardingStore[T, K]) Delete(obj any) error {
	t, err := f.convertOrUnwrap(obj)
	if err != nil {
		return err
	}
	f.emit(identity.Change[T, K]{Delete: []K{f.key(t)}})
	return nil
}

// Replace forwards the complete list of objects.
func (f *forwardingStore[T, K]) Replace(objs []any, _ string) error {
	c := identity.Change[T, K]{All: true, Put: make([]T, 0, len(objs))}
	for _, o := range objs {
		t, err := f.convertOrUnwrap(o)
		if err != nil {
			return fmt.Errorf("take list: %w", err)
		}
		c.Put = append(c.Put, t)
	}
	f.emit(c)
	f.syncedOnce.Do(func() { close(f.synced) })
	return nil
}

// compact shrinks an object to its converted form, to save memory while a list is incomplete.
func (f *forwardingStore[T, K]) compact(obj any) (any, error) {
	t, err := f.convertOrUnwrap(obj)
	if err != nil {
		return nil, err
	}
	object, err := meta.Accessor(obj)
	if err != nil {
		return nil, fmt.Errorf("read metadata: %w", err)
	}
	return paging.NewCompact(object, t), nil
}

// convertOrUnwrap converts an API object to T. If compact has already converted the object, it returns the stored
// result.
func (f *forwardingStore[T, K]) convertOrUnwrap(obj any) (T, error) {
	if c, ok := obj.(*paging.Compact[T]); ok {
		return c.Value, nil
	}
	return f.convert(obj)
}
