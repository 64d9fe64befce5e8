package kube

import (
	"fmt"
	"sync/atomic"
	"unique"

	networkingv1 "k8s.io/api/networking/v1"

	"github.com/kithnet/kith/internal/kube/paging"
	"github.com/kithnet/kith/policy"
)

// forwardingStore is the store of the NetworkPolicy watch. It passes each change to the sink and keeps only the
// names, because the sink has its own copy of every policy.
type forwardingStore struct {
	known     map[policy.Name]struct{}
	deletions *deferredDeletes // the way to the sink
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
	s.known[t.Value.Name] = struct{}{}
	s.deletions.forward([]Change{t.Value})
	return nil
}

// Delete forwards the deletion of a policy, once that is safe.
func (s *forwardingStore) Delete(obj any) error {
	t, err := s.translate(obj)
	if err != nil {
		return err
	}
	// After an etcd restore, a policy can be deleted a second time. That must not postpone its deferred deletion.
	if _, known := s.known[t.Value.Name]; !known {
		return nil
	}
	delete(s.known, t.Value.Name)
	s.deletions.forward([]Change{{Name: t.Value.Name}})
	return nil
}

// Replace forwards a complete list, together with the deletion of each policy that is missing from it.
func (s *forwardingStore) Replace(objects []any, _ string) error {
	changes, listed := make([]Change, 0, len(objects)), make(map[policy.Name]struct{}, len(objects))
	for _, obj := range objects {
		t, err := s.translate(obj)
		if err != nil {
			return err
		}
		changes = append(changes, t.Value)
		listed[t.Value.Name] = struct{}{}
	}
	for name := range s.known {
		if _, exists := listed[name]; !exists {
			changes = append(changes, Change{Name: name})
		}
	}
	s.known = listed
	s.deletions.forward(changes)
	s.synced.Store(true)
	return nil
}
