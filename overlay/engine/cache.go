package engine

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

// CacheStore keeps the cache on disk. Without one, LoadCache returns the zero value.
type CacheStore interface {
	LoadCache() (overlay.Cache, error)
	SaveCache(overlay.Cache) error
}

// LoadCache returns what was cached, and lets its claims hold against older ones of the same nodes. If the file cannot be
// used, LoadCache logs why and returns nothing.
func LoadCache(log *slog.Logger, store CacheStore, claims *Claims) overlay.Cache {
	cache, err := store.LoadCache()
	if err != nil {
		log.Warn("ignoring the mesh cache; waiting for the API server", "error", err)
		return overlay.Cache{}
	}
	claims.SetNodes(cache.Nodes)
	return cache
}

// Cache keeps on disk what this node needs to find its place in the mesh without the API server, and what it has heard of since:
// Node objects may be behind. Its exported fields are set before Run.
type Cache struct {
	Log        *slog.Logger
	Store      CacheStore
	Nodes      *Nodes
	Claims     *Claims
	GossipKeys GossipKeys
	// ServerPorts returns those of the API server. It may be nil.
	ServerPorts func() []uint16

	changed task.Signal
}

// saveEvery spaces writes.
const saveEvery = time.Second

// Touch says that there may be more to keep.
func (c *Cache) Touch() { c.changed.Notify() }

// Run saves what changes, until ctx ends.
func (c *Cache) Run(ctx context.Context) error {
	var last overlay.Cache
	logged := ""
	changed, rekeyed := c.changed.Subscribe(), c.GossipKeys.Changed()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-rekeyed:
		}
		now, ok := c.content()
		if !ok || reflect.DeepEqual(last, now) {
			continue
		}
		if err := c.Store.SaveCache(now); err == nil {
			last, logged = now, ""
		} else if err.Error() != logged {
			logged = err.Error()
			c.Log.Error("failed to write the mesh cache", "error", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(saveEvery):
		}
	}
}

// content returns what there is to keep, if there is.
func (c *Cache) content() (overlay.Cache, bool) {
	keys, err := c.GossipKeys.Keys()
	nodes := c.Claims.Published(c.Nodes.List())
	slices.SortFunc(nodes, func(x, y overlay.Node) int { return cmp.Compare(x.Name, y.Name) })
	cache := overlay.Cache{Nodes: nodes, GossipKeys: keys}
	if c.ServerPorts != nil {
		cache.ServerPorts = c.ServerPorts()
	}
	return cache, err == nil && len(nodes) > 0
}
