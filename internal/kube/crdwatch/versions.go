package crdwatch

import (
	"context"
	"sync/atomic"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
)

// versionedClient accesses a resource in whichever API version is served. All versions share the same objects and
// resource versions.
type versionedClient struct {
	api         dynamic.Interface
	resources   []schema.GroupVersionResource // newest first
	lastWorking atomic.Int32                  // index of the version that last succeeded
}

func newVersionedClient(api dynamic.Interface, resource schema.GroupResource, versions []string) *versionedClient {
	c := &versionedClient{api: api}
	for _, version := range versions {
		c.resources = append(c.resources, resource.WithVersion(version))
	}
	return c
}

// withAnyVersion calls do with the API version that last succeeded. While do returns NotFound, it tries the others.
func (c *versionedClient) withAnyVersion(do func(schema.GroupVersionResource) error) error {
	return c.tryVersions(int(c.lastWorking.Load()), do)
}

func (c *versionedClient) tryVersions(first int, do func(schema.GroupVersionResource) error) (err error) {
	for n := range c.resources {
		i := (first + n) % len(c.resources)
		if err = do(c.resources[i]); err == nil {
			c.lastWorking.Store(int32(i))
		}
		if !apierrors.IsNotFound(err) {
			break
		}
	}
	return err
}

// List implements paging.Resource.
func (c *versionedClient) List(ctx context.Context, o metav1.ListOptions) (list *unstructured.UnstructuredList, err error) {
	err = c.withAnyVersion(func(r schema.GroupVersionResource) (err error) {
		list, err = c.api.Resource(r).List(ctx, o)
		return err
	})
	return list, err
}

// Watch implements paging.Resource with the newest served version. The API server closes all watches when the CRD
// changes, so a new version is found at once.
func (c *versionedClient) Watch(ctx context.Context, o metav1.ListOptions) (events watch.Interface, err error) {
	err = c.tryVersions(0, func(r schema.GroupVersionResource) (err error) {
		events, err = c.api.Resource(r).Watch(ctx, o)
		return err
	})
	return events, err
}
