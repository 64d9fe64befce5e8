package kube

import (
	"context"
	"sync/atomic"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
)

// ClusterGroup is the API group of ClusterNetworkPolicies.
const ClusterGroup = "policy.networking.k8s.io"

// ClusterVersions returns the supported API versions of ClusterNetworkPolicy, newest first. They have the same schema.
func ClusterVersions() []string { return []string{"v1beta1", "v1alpha2"} }

// versionedClient accesses ClusterNetworkPolicies in whichever API version is served. All versions share the same
// objects and resource versions, so a watch can resume in another version without missing events.
type versionedClient struct {
	versions           []schema.GroupVersion
	clients            []dynamic.ResourceInterface
	lastWorkingVersion atomic.Int32 // index of the version that last succeeded
}

func newVersionedClient(client dynamic.Interface) *versionedClient {
	s := &versionedClient{}
	for _, version := range ClusterVersions() {
		v := schema.GroupVersion{Group: ClusterGroup, Version: version}
		s.versions = append(s.versions, v)
		s.clients = append(s.clients, client.Resource(v.WithResource("clusternetworkpolicies")))
	}
	return s
}

// withAnyVersion calls do with the API version that last succeeded. If that call returns NotFound, it retries with each
// of the other versions.
func (v *versionedClient) withAnyVersion(do func(dynamic.ResourceInterface, schema.GroupVersion) error) error {
	last := int(v.lastWorkingVersion.Load())
	err := do(v.clients[last], v.versions[last])
	for i := range v.clients {
		if !apierrors.IsNotFound(err) {
			break
		}
		if i != last {
			if err = do(v.clients[i], v.versions[i]); err == nil {
				v.lastWorkingVersion.Store(int32(i))
			}
		}
	}
	return err
}

// withNewestVersion calls do with each API version, newest first, until do returns something other than NotFound.
func (v *versionedClient) withNewestVersion(do func(dynamic.ResourceInterface) error) (err error) {
	for i, c := range v.clients {
		if err = do(c); !apierrors.IsNotFound(err) {
			if err == nil {
				v.lastWorkingVersion.Store(int32(i))
			}
			return err
		}
	}
	return err
}

// listWatch returns a ListerWatcher for the newest served version. The API server closes all watches when the CRD
// changes, so the next watch picks the newest version again and resumes from the same resource version.
func (v *versionedClient) listWatch(client any) cache.ListerWatcher {
	return cache.ToListWatcherWithWatchListSemantics(&cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (list runtime.Object, err error) {
			err = v.withNewestVersion(func(c dynamic.ResourceInterface) (err error) { list, err = c.List(ctx, o); return err })
			return list, err
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (w watch.Interface, err error) {
			err = v.withNewestVersion(func(c dynamic.ResourceInterface) (err error) { w, err = c.Watch(ctx, o); return err })
			return w, err
		},
	}, client)
}
