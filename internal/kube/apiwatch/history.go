package apiwatch

import (
	"context"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/kube/paging"
)

// historyPageSize is the number of objects per page in RecordHistory's list. It is larger than paging.PageSize, because
// a History needs only the objects' metadata.
const historyPageSize = 2000

// History holds every Digest that a collection has had since RecordHistory was called. A node that reports one of these
// digests has all changes from before that call, however fast the collection changes.
type History struct {
	mu      sync.Mutex
	digests map[string]bool
	err     error
}

// RecordHistory lists a collection, and then follows it in the background until ctx is canceled.
func RecordHistory[L paging.List](ctx context.Context, client paging.Resource[L], fieldSelector string) (*History, error) {
	var digest Digest
	version, err := paging.Each(ctx, client, metav1.ListOptions{FieldSelector: fieldSelector, Limit: historyPageSize}, func(o runtime.Object) error {
		digest.Put(o.(metav1.Object))
		return nil
	})
	if err != nil {
		return nil, err
	}
	h := &History{digests: map[string]bool{digest.String(): true}}
	go func() {
		events, err := client.Watch(ctx, metav1.ListOptions{FieldSelector: fieldSelector, ResourceVersion: version})
		if err == nil {
			err = h.follow(ctx, events, &digest)
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		h.err = err
	}()
	return h, nil
}

func (h *History) follow(ctx context.Context, events watch.Interface, digest *Digest) error {
	defer events.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case event, open := <-events.ResultChan():
			switch {
			case !open:
				return errInterrupted
			case event.Type == watch.Error:
				return apierrors.FromObject(event.Object)
			case event.Type == watch.Deleted:
				digest.delete(event.Object.(metav1.Object))
			case event.Type != watch.Bookmark:
				digest.Put(event.Object.(metav1.Object))
			}
		}
		h.mu.Lock()
		h.digests[digest.String()] = true
		h.mu.Unlock()
	}
}

// Contains reports whether the collection has had a digest. If it has not, and the watch has failed, the answer is
// unknown and Contains returns that error.
func (h *History) Contains(digest string) (bool, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.digests[digest] {
		return true, nil
	}
	return false, h.err
}
