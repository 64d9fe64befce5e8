package kube

import (
	"context"
	"fmt"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/resourceversion"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/task"
)

const (
	minRelistDelay = 100 * time.Millisecond
	maxRelistDelay = 2 * time.Second
)

// deliveredVersions records the resource version of each object that the watch has delivered to its consumer (the
// sink), by namespace and name. Comparing these versions with a fresh list shows whether the watch has caught up.
// Cluster-scoped objects use the namespace "".
type deliveredVersions struct {
	mu          sync.Mutex
	byNamespace map[string]map[string]string
	changed     chan struct{} // closed and replaced on every change
}

func newDeliveredVersions() *deliveredVersions {
	return &deliveredVersions{byNamespace: map[string]map[string]string{}, changed: make(chan struct{})}
}

// put records a delivered version. Call put and delete only after the sink has returned, so that catchUp never returns
// before the sink has the change.
func (v *deliveredVersions) put(namespace, name, version string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.byNamespace[namespace] == nil {
		v.byNamespace[namespace] = map[string]string{}
	}
	v.byNamespace[namespace][name] = version
	v.notifyChanged()
}

func (v *deliveredVersions) delete(namespace, name string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.byNamespace[namespace], name)
	if len(v.byNamespace[namespace]) == 0 {
		delete(v.byNamespace, namespace)
	}
	v.notifyChanged()
}

// names returns the names of all delivered objects.
func (v *deliveredVersions) names() map[policy.Name]struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	all := map[policy.Name]struct{}{}
	for namespace, versions := range v.byNamespace {
		for name := range versions {
			all[policy.Name{Namespace: namespace, Name: name}] = struct{}{}
		}
	}
	return all
}

func (v *deliveredVersions) notifyChanged() {
	close(v.changed)
	v.changed = make(chan struct{})
}

// namespaceListing is the result of listing one namespace: each object's resource version by name, and the list's
// resource version.
type namespaceListing struct {
	versionByName map[string]string
	listVersion   string
}

// listResult holds the listings of one or more namespaces. If allNamespaces is set, a namespace without a listing has
// no objects.
type listResult struct {
	byNamespace   map[string]namespaceListing
	listVersion   string
	allNamespaces bool
}

func (r listResult) forNamespace(namespace string) namespaceListing {
	if one, ok := r.byNamespace[namespace]; ok {
		return one
	}
	return namespaceListing{listVersion: r.listVersion}
}

// findStale returns the namespace/name of an object whose state in listed has not been delivered yet, or "" if there is
// none. The returned channel is closed on the next delivery, after which the result may differ.
func (v *deliveredVersions) findStale(listed listResult) (object string, changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for namespace, listing := range listed.byNamespace {
		if name := findStaleInNamespace(v.byNamespace[namespace], listing); name != "" {
			return namespace + "/" + name, v.changed
		}
	}
	if !listed.allNamespaces {
		return "", v.changed
	}
	for namespace, delivered := range v.byNamespace {
		if name := findStaleInNamespace(delivered, listed.forNamespace(namespace)); name != "" {
			return namespace + "/" + name, v.changed
		}
	}
	return "", v.changed
}

// findStaleInNamespace returns the name of an object whose listed version or deletion has not been delivered yet, or
// "".
func findStaleInNamespace(delivered map[string]string, listed namespaceListing) string {
	for name, version := range listed.versionByName {
		if isOlderVersion(delivered[name], version) {
			return name
		}
	}
	for name, version := range delivered {
		if _, there := listed.versionByName[name]; !there && isOlderVersion(version, listed.listVersion) {
			return name
		}
	}
	return ""
}

func isOlderVersion(have, want string) bool {
	order, err := resourceversion.CompareResourceVersion(have, want)
	return err != nil || order < 0
}

// catchUp calls list, and blocks until the sink has received the listed state. While waiting, it calls list again with
// backoff, so that it does not wait forever for an object that was deleted after the first call.
func (v *deliveredVersions) catchUp(ctx context.Context, list func(context.Context) (listResult, error)) error {
	backoff := task.Backoff{First: minRelistDelay, Last: maxRelistDelay}
	for {
		listed, err := list(ctx)
		if err != nil {
			return err
		}
		object, err := v.awaitDelivery(ctx, listed, backoff.Next())
		if err != nil {
			return fmt.Errorf("%w: it has not delivered the current version of %s: %w", policy.ErrBehind, object, err)
		}
		if object == "" {
			return nil
		}
	}
}

// awaitDelivery waits up to timeout for the listed state to be delivered. It returns the name of an object that is
// still stale, or "".
func (v *deliveredVersions) awaitDelivery(ctx context.Context, listed listResult, timeout time.Duration) (string, error) {
	expired := time.After(timeout)
	for {
		object, changed := v.findStale(listed)
		if object == "" {
			return "", nil
		}
		select {
		case <-changed:
		case <-expired:
			return object, nil
		case <-ctx.Done():
			return object, context.Cause(ctx)
		}
	}
}
