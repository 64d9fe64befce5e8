// Package paging lists API objects one page at a time, so that only one page of full objects is in memory.
//
// Input: a client for one resource. Output: its objects, or a ListerWatcher for a reflector or informer.
//
// Invariant: a list is complete and from a single resource version, or it fails. An expired continue token is an error,
// after which a reflector lists again.
//
// Out of scope: WatchList. The API server compresses pages but not watches, so it would send ten times the bytes.
package paging

import (
	"context"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
)

// PageSize is the number of objects per list request.
const PageSize = 500

// List is the result of a list request.
type List interface {
	runtime.Object
	metav1.ListInterface
}

// Resource is the client for one resource.
type Resource[L List] interface {
	List(context.Context, metav1.ListOptions) (L, error)
	Watch(context.Context, metav1.ListOptions) (watch.Interface, error)
}

// Each lists all pages, calls visit for each object, and returns the list's resource version. o.Limit is the page size.
// o.ResourceVersion should be empty, because the API server ignores the limit for version "0". If visit retains an
// object, the object's whole page stays in memory.
func Each[L List](ctx context.Context, r Resource[L], o metav1.ListOptions, visit func(runtime.Object) error) (version string, err error) {
	for {
		page, err := r.List(ctx, o)
		if err != nil {
			return "", err
		}
		if err := meta.EachListItem(page, visit); err != nil {
			return "", err
		}
		if o.Continue = page.GetContinue(); o.Continue == "" {
			return page.GetResourceVersion(), nil
		}
	}
}

// ListWatch lists and watches the objects that match a field selector. To save memory, it applies transform to the
// objects of each page as the page arrives. transform must return a runtime.Object, and must accept an already
// transformed object, because an informer applies it again.
func ListWatch[L List](r Resource[L], selector string, transform cache.TransformFunc) cache.ListerWatcher {
	return cache.ToListWatcherWithWatchListSemantics(&cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, _ metav1.ListOptions) (_ runtime.Object, err error) {
			ctx = context.WithValue(ctx, reflectorListKey{}, true)
			var all internalversion.List
			all.ResourceVersion, err = Each(ctx, r, metav1.ListOptions{FieldSelector: selector, Limit: PageSize}, func(full runtime.Object) error {
				slimmed, err := transform(full)
				if err == nil {
					all.Items = append(all.Items, slimmed.(runtime.Object))
				}
				return err
			})
			if err != nil {
				return nil, err
			}
			return &all, nil
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			o.FieldSelector = selector
			return r.Watch(ctx, o)
		},
	}, noWatchList{})
}

type reflectorListKey struct{}

// IsReflectorList reports whether ctx belongs to a list request of a ListWatch.
func IsReflectorList(ctx context.Context) bool { return ctx.Value(reflectorListKey{}) != nil }

// noWatchList makes a reflector call List, whatever client-go's feature gates say.
type noWatchList struct{}

// IsWatchListSemanticsUnSupported is the method that client-go looks for.
func (noWatchList) IsWatchListSemanticsUnSupported() bool { return true }
