package engine

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
)

// CacheStore persists the mesh cache. LoadCache returns the zero value if nothing has been saved.
type CacheStore interface {
	LoadCache() (overlay.Cache, error)
	SaveCache(overlay.Cache) error
}

// LoadCache returns the saved mesh cache. It also loads the cached claims (signed key advertisements) into claims, so
// that older claims of the same nodes are rejected later. If the file is unusable, it logs the reason and returns an
// empty cache.
func LoadCache(log *slog.Logger, store CacheStore, claims *Claims) overlay.Cache {
	cache, err := store.LoadCache()
	if err != nil {
		log.Warn("ignoring the mesh cache; waiting for the API server", "error", err)
		return overlay.Cache{}
	}
	claims.SetNodes(cache.Nodes)
	return cache
}

// Cache saves the state that this node needs to join the mesh without the API server. That includes each node's newest
// claim (signed key advertisement) from gossip, because the claims on the Node objects may be stale. Set the exported
// fields before calling Run.
type Cache struct {
	Log        *slog.Logger
	Store      CacheStore
	Nodes      *Nodes
	Claims     *Claims
	GossipKeys GossipKeys
	// APIServerPorts returns the API server's ports. It may be nil.
	APIServerPorts func() []uint16
	// JoinedUID returns the value of overlay.Cache.JoinedUID. It may be nil.
	JoinedUID func() *string
	// PodRange returns what the guard of the pod range has learned. It may be nil.
	PodRange func() overlay.PodRangeSources

	changed task.Signal

	mu          sync.Mutex
	saved       overlay.Cache
	loggedError string
}

// minSaveInterval is the minimum time between two writes of the cache file by Run.
const minSaveInterval = time.Second

// MarkDirty notifies Run that the state to save may have changed.
func (c *Cache) MarkDirty() { c.changed.Notify() }

// Run saves the cache whenever its contents change, until ctx is canceled.
func (c *Cache) Run(ctx context.Context) error {
	changed, rekeyed := c.changed.Subscribe(), c.GossipKeys.Changed()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-rekeyed:
		}
		if !c.saveIfChanged() {
			continue
		}
		task.Sleep(ctx, minSaveInterval)
	}
}

// Flush saves the cache now if its contents have changed. It logs a failure.
func (c *Cache) Flush() { c.saveIfChanged() }

// saveIfChanged reports whether it attempted a write.
func (c *Cache) saveIfChanged() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	current, ok := c.snapshot()
	if !ok || reflect.DeepEqual(c.saved, current) {
		return false
	}
	if err := c.Store.SaveCache(current); err == nil {
		c.saved, c.loggedError = current, ""
	} else if err.Error() != c.loggedError {
		c.loggedError = err.Error()
		c.Log.Error("failed to write the mesh cache", "error", err)
	}
	return true
}

// snapshot returns the state to save, and false if the gossip keys or the Nodes are not known yet.
func (c *Cache) snapshot() (overlay.Cache, bool) {
	keys, err := c.GossipKeys.Keys()
	nodes := c.Claims.withVerifiedClaims(c.Nodes.List())
	slices.SortFunc(nodes, func(x, y overlay.Node) int { return cmp.Compare(x.Name, y.Name) })
	cache := overlay.Cache{Nodes: nodes, GossipKeys: keys}
	if c.APIServerPorts != nil {
		cache.APIServerPorts = c.APIServerPorts()
	}
	if c.JoinedUID != nil {
		cache.JoinedUID = c.JoinedUID()
	}
	if c.PodRange != nil {
		cache.PodRangeSources = c.PodRange()
	}
	return cache, err == nil && len(nodes) > 0
}
