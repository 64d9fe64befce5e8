// Package paging lists API objects one page at a time, so that only one page of full objects is in memory.
//
// Input: a client for one resource. Output: its objects.
//
// Invariant: a list is complete and from a single resource version, or it fails. An expired continue token is an error,
// after which the caller lists again.
//
// Out of scope: WatchList. The API server compresses pages but not watches, so it would send ten times the bytes.
package paging

import (
	"context"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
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
