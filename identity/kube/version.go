package kube

import (
	"context"
	"fmt"
	"sync"

	"k8s.io/apimachinery/pkg/util/resourceversion"
)

// deliveredVersion tracks the latest resource version, for pods or for namespaces, that has been passed to the Sink. A
// watch delivers events in resource version order, so all changes up to that version have been delivered too.
type deliveredVersion struct {
	mu      sync.Mutex
	version string
	changed chan struct{} // closed and replaced when version changes
}

func newDeliveredVersion() *deliveredVersion { return &deliveredVersion{changed: make(chan struct{})} }

func (v *deliveredVersion) set(version string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.version = version
	close(v.changed)
	v.changed = make(chan struct{})
}

// wait blocks until the given resource version, or a later one, has been delivered. It calls behind before it
// blocks.
func (v *deliveredVersion) wait(ctx context.Context, version string, behind func()) error {
	for {
		v.mu.Lock()
		have, moved := v.version, v.changed
		v.mu.Unlock()
		if versionAtLeast(have, version) {
			return nil
		}
		behind()
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("wait for resource version %s (the watch is at %s): %w", version, have, context.Cause(ctx))
		}
	}
}

func versionAtLeast(have, want string) bool {
	order, err := resourceversion.CompareResourceVersion(have, want)
	return err == nil && order >= 0
}
