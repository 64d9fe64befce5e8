package apiwatch

import (
	"sync/atomic"

	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/kube/paging"
)

// Informer is a Source that keeps its objects, like an informer of client-go. A list replaces all of them in one step.
type Informer struct {
	*Source
	store *notifyingStore
}

// NewInformer returns an Informer that calls changed after each change of an object, and for each object of a list.
// before is nil for a new object, and after is nil for a deleted one.
func NewInformer[L paging.List](client paging.Resource[L], o Options, changed func(before, after any)) *Informer {
	store := &notifyingStore{objects: cache.NewStore(cache.MetaNamespaceKeyFunc), onChange: changed}
	return &Informer{New(client, store, o), store}
}

// HasSynced reports whether the first list has arrived.
func (i *Informer) HasSynced() bool { return i.store.synced.Load() }

// List returns the objects in no particular order.
func (i *Informer) List() []any { return i.store.objects.List() }

// GetStore returns the cache, whose keys are NAME or NAMESPACE/NAME.
func (i *Informer) GetStore() cache.Store { return i.store.objects }

type notifyingStore struct {
	objects  cache.Store
	onChange func(before, after any)
	synced   atomic.Bool
}

// Update implements Store.
func (s *notifyingStore) Update(object any) error {
	before, _, _ := s.objects.Get(object) // Update returns the same error
	if err := s.objects.Update(object); err != nil {
		return err
	}
	s.onChange(before, object)
	return nil
}

// Delete implements Store.
func (s *notifyingStore) Delete(object any) error {
	if err := s.objects.Delete(object); err != nil {
		return err
	}
	s.onChange(object, nil)
	return nil
}

// Replace implements Store.
func (s *notifyingStore) Replace(objects []any, version string) error {
	known, before := s.objects.List(), make([]any, len(objects))
	for i, object := range objects {
		before[i], _, _ = s.objects.Get(object) // Replace returns the same error
	}
	if err := s.objects.Replace(objects, version); err != nil {
		return err
	}
	s.synced.Store(true)
	for i, object := range objects {
		s.onChange(before[i], object)
	}
	for _, object := range known {
		if _, exists, _ := s.objects.Get(object); !exists {
			s.onChange(object, nil)
		}
	}
	return nil
}
