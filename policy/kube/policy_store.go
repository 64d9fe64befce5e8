package kube

import (
	"fmt"
	"sync/atomic"
	"unique"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/apiwatch"
	"github.com/kithnet/kith/internal/paging"
	"github.com/kithnet/kith/policy"
)

// forwardingStore is the store of the NetworkPolicy watch. It passes each change to the sink and keeps only resource
// versions, because the sink has its own copy of every policy.
type forwardingStore struct {
	sink      func(Change)
	delivered *apiwatch.DeliveredVersions
	deletions *deferredDeletes
	selectors selectorCache
	synced    atomic.Bool
}

// translated is a policy that is ready for the sink.
type translated = paging.Compact[Change]

// translate replaces a NetworkPolicy with its translation. It returns an already translated policy unchanged.
func (s *forwardingStore) translate(obj any) (*translated, error) {
	if t, ok := obj.(*translated); ok {
		return t, nil
	}
	stripped, err := stripUnusedFields(obj)
	if err != nil {
		return nil, err
	}
	np, ok := stripped.(*networkingv1.NetworkPolicy)
	if !ok {
		return nil, fmt.Errorf("translate network policy: unexpected type %T", obj)
	}
	np.Namespace = unique.Make(np.Namespace).Value()
	p, problems := translate(np, &s.selectors)
	return paging.NewCompact(np, Change{Name: p.Key(), UID: string(np.UID), Put: &p, Problems: problems}), nil
}

// Update forwards a new or changed policy.
func (s *forwardingStore) Update(obj any) error {
	t, err := s.translate(obj)
	if err != nil {
		return err
	}
	s.deletions.cancelAndRun(t.Value.Name, func() { s.sink(t.Value) })
	s.delivered.Put(t.Namespace, t.Name, t.ResourceVersion)
	return nil
}

// Delete forwards the deletion of a policy, once that is safe.
func (s *forwardingStore) Delete(obj any) error {
	t, err := s.translate(obj)
	if err != nil {
		return err
	}
	s.deletions.enqueue(t.Value.Name)
	return nil
}

// Replace forwards a complete list, and then the deletion of each policy that is missing from it. In that order, a
// pod whose policy was replaced by another stays isolated.
func (s *forwardingStore) Replace(objects []any, _ string) error {
	missing := s.delivered.Names()
	for _, obj := range objects {
		t, err := s.translate(obj)
		if err != nil {
			return err
		}
		delete(missing, cache.NewObjectName(t.Namespace, t.Name))
		if err := s.Update(t); err != nil {
			return err
		}
	}
	for name := range missing {
		s.deletions.enqueue(policy.Name{Namespace: name.Namespace, Name: name.Name})
	}
	s.synced.Store(true)
	return nil
}

// forget records that the sink no longer needs to receive a policy's deletion.
func (s *forwardingStore) forget(n policy.Name) { s.delivered.Delete(n.Namespace, n.Name) }
