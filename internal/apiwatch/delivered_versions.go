package apiwatch

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/task"
)

const (
	minRelistDelay = 100 * time.Millisecond
	maxRelistDelay = 2 * time.Second
)

// DeliveredVersions records the resource version of each object that the watch has delivered to its consumer (the
// sink), by namespace and name. Comparing these versions with a fresh list shows whether the watch has caught up.
// Cluster-scoped objects use the namespace "".
type DeliveredVersions struct {
	// Source, if set, is the Source that delivers the objects.
	Source *Source

	mu          sync.Mutex
	byNamespace map[string]map[string]string
	changed     chan struct{} // closed and replaced on every change
}

// NewDeliveredVersions returns an empty record.
func NewDeliveredVersions() *DeliveredVersions {
	return &DeliveredVersions{byNamespace: map[string]map[string]string{}, changed: make(chan struct{})}
}

// Put records a delivered version. Call Put and Delete only after the sink has returned, so that CatchUp never returns
// before the sink has the change.
func (v *DeliveredVersions) Put(namespace, name, version string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.byNamespace[namespace] == nil {
		v.byNamespace[namespace] = map[string]string{}
	}
	v.byNamespace[namespace][name] = version
	v.notifyChanged()
}

// Delete records a delivered deletion.
func (v *DeliveredVersions) Delete(namespace, name string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.byNamespace[namespace], name)
	if len(v.byNamespace[namespace]) == 0 {
		delete(v.byNamespace, namespace)
	}
	v.notifyChanged()
}

// Names returns the names of all delivered objects.
func (v *DeliveredVersions) Names() map[cache.ObjectName]struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	all := map[cache.ObjectName]struct{}{}
	for namespace, versions := range v.byNamespace {
		for name := range versions {
			all[cache.ObjectName{Namespace: namespace, Name: name}] = struct{}{}
		}
	}
	return all
}

func (v *DeliveredVersions) notifyChanged() {
	close(v.changed)
	v.changed = make(chan struct{})
}

// ErrBehind means that CatchUp ended before the watch had delivered the listed objects.
var ErrBehind = errors.New("it has not delivered the current version")

// Listing holds the resource versions in the result of a list.
type Listing struct {
	// Version is the resource version of the list.
	Version string
	// ByNamespace holds each object's resource version by namespace and name. It has an entry for each namespace that was
	// listed, unless AllNamespaces is set.
	ByNamespace   map[string]map[string]string
	AllNamespaces bool
}

// Add records a listed object.
func (l *Listing) Add(o metav1.Object) {
	if l.ByNamespace == nil {
		l.ByNamespace = map[string]map[string]string{}
	}
	if l.ByNamespace[o.GetNamespace()] == nil {
		l.ByNamespace[o.GetNamespace()] = map[string]string{}
	}
	l.ByNamespace[o.GetNamespace()][o.GetName()] = o.GetResourceVersion()
}

// namespaceListing is the part of a Listing that concerns one namespace.
type namespaceListing struct {
	versionByName map[string]string
	listVersion   string
}

func (l *Listing) forNamespace(namespace string) namespaceListing {
	return namespaceListing{l.ByNamespace[namespace], l.Version}
}

// findStale returns the namespace/name of an object whose state in listed has not been delivered yet, or "" if there is
// none. The returned channel is closed on the next delivery, after which the result may differ.
func (v *DeliveredVersions) findStale(listed Listing) (object string, changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for namespace := range listed.ByNamespace {
		if name := findStaleInNamespace(v.byNamespace[namespace], listed.forNamespace(namespace)); name != "" {
			return namespace + "/" + name, v.changed
		}
	}
	if !listed.AllNamespaces {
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

// CatchUp calls list, and blocks until the sink has received the listed state. While waiting, it calls list again with
// backoff, so that it does not wait forever for an object that was deleted after the first call.
func (v *DeliveredVersions) CatchUp(ctx context.Context, list func(context.Context) (Listing, error)) error {
	backoff := task.Backoff{First: minRelistDelay, Last: maxRelistDelay}
	for {
		var before State
		if v.Source != nil {
			before = v.Source.State()
		}
		listed, err := list(ctx)
		if err != nil {
			return err
		}
		object := "any object"
		if isNewerVersion(before.Version, listed.Version) {
			// The server's history was replaced. Until the Source lists again, lost objects look newer than the listed ones.
			select {
			case <-ctx.Done():
				err = context.Cause(ctx)
			case <-time.After(backoff.Next()):
			}
		} else {
			object, err = v.awaitDelivery(ctx, listed, backoff.Next())
		}
		if err != nil {
			return fmt.Errorf("%w of %s: %w", ErrBehind, object, err)
		}
		if object == "" {
			return nil
		}
		if v.Source != nil {
			v.Source.RetryNow() // the list shows that the server and the CRD are back
		}
	}
}

// awaitDelivery waits up to timeout for the listed state to be delivered. It returns the name of an object that is
// still stale, or "".
func (v *DeliveredVersions) awaitDelivery(ctx context.Context, listed Listing, timeout time.Duration) (string, error) {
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
