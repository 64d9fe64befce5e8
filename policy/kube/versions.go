package kube

import (
	"context"
	"fmt"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/resourceversion"

	"github.com/kithnet/kith/policy"
)

const (
	firstLook = 100 * time.Millisecond
	lastLook  = 2 * time.Second
)

// deliveredVersions records the resource version of each object that the sink has received, by namespace and name.
// Cluster-scoped objects use the namespace "".
type deliveredVersions struct {
	mu     sync.Mutex
	spaces map[string]map[string]string
	moved  chan struct{} // closed and replaced on every change
}

func newDeliveredVersions() *deliveredVersions {
	return &deliveredVersions{spaces: map[string]map[string]string{}, moved: make(chan struct{})}
}

// put records a delivered version. Call put and delete only after the sink has returned, so that catchUp never returns
// before the sink has the change.
func (l *deliveredVersions) put(namespace, name, version string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.spaces[namespace] == nil {
		l.spaces[namespace] = map[string]string{}
	}
	l.spaces[namespace][name] = version
	l.move()
}

func (l *deliveredVersions) delete(namespace, name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.spaces[namespace], name)
	if len(l.spaces[namespace]) == 0 {
		delete(l.spaces, namespace)
	}
	l.move()
}

func (l *deliveredVersions) move() {
	close(l.moved)
	l.moved = make(chan struct{})
}

// namespaceListing is the result of listing one namespace: each object's resource version by name, and the list's
// resource version.
type inventory struct {
	versions map[string]string
	version  string
}

// listResult holds the listings of one or more namespaces. If allNamespaces is set, a namespace without a listing has
// no objects.
type inventories struct {
	spaces  map[string]inventory
	version string
	all     bool
}

func (i inventories) of(namespace string) inventory {
	if one, ok := i.spaces[namespace]; ok {
		return one
	}
	return inventory{version: i.version}
}

// findStale returns the namespace/name of an object whose listed state has not been delivered yet, or "". The channel
// is closed when the result may have changed.
func (l *deliveredVersions) behind(now inventories) (object string, moved <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for namespace, there := range now.spaces {
		if name := late(l.spaces[namespace], there); name != "" {
			return namespace + "/" + name, l.moved
		}
	}
	if !now.all {
		return "", l.moved
	}
	for namespace, given := range l.spaces {
		if name := late(given, now.of(namespace)); name != "" {
			return namespace + "/" + name, l.moved
		}
	}
	return "", l.moved
}

// findStaleInNamespace returns the name of an object whose listed version or deletion has not been delivered yet, or
// "".
func late(given map[string]string, now inventory) string {
	for name, version := range now.versions {
		if older(given[name], version) {
			return name
		}
	}
	for name, version := range given {
		if _, there := now.versions[name]; !there && older(version, now.version) {
			return name
		}
	}
	return ""
}

func older(have, want string) bool {
	order, err := resourceversion.CompareResourceVersion(have, want)
	return err != nil || order < 0
}

// catchUp blocks until the sink has received everything that list returns. It lists again with backoff, so that it does
// not wait forever for an object that was deleted after the first list.
func (l *deliveredVersions) catchUp(ctx context.Context, take func(context.Context) (inventories, error)) error {
	for patience := firstLook; ; patience = min(2*patience, lastLook) {
		now, err := take(ctx)
		if err != nil {
			return err
		}
		object, err := l.await(ctx, now, patience)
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
func (l *deliveredVersions) await(ctx context.Context, now inventories, patience time.Duration) (string, error) {
	expired := time.After(patience)
	for {
		object, moved := l.behind(now)
		if object == "" {
			return "", nil
		}
		select {
		case <-moved:
		case <-expired:
			return object, nil
		case <-ctx.Done():
			return object, context.Cause(ctx)
		}
	}
}
