package kube

import (
	"context"
	"fmt"
	"sync"

	"k8s.io/apimachinery/pkg/util/resourceversion"
)

// deliveredVersion is the latest resource version of one kind that the sink has received. A watch delivers events in
// resource version order, so one version covers all objects.
type deliveredVersion struct {
	mu      sync.Mutex
	version string
	changed chan struct{} // closed and replaced when version changes
}

func newDeliveredVersion() *deliveredVersion { return &deliveredVersion{changed: make(chan struct{})} }

func (p *deliveredVersion) set(version string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.version = version
	close(p.changed)
	p.changed = make(chan struct{})
}

// wait blocks until the given resource version, or a later one, has been delivered.
func (p *deliveredVersion) wait(ctx context.Context, version string) error {
	for {
		p.mu.Lock()
		have, moved := p.version, p.changed
		p.mu.Unlock()
		if versionAtLeast(have, version) {
			return nil
		}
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
